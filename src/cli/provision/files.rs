//! The files of `gcache setup`. A repeated setup keeps what the user has added to them.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use toml::de::{DeTable, DeValue};

use super::Setup;
use crate::cli::failure::Failure;
use crate::cli::group::init::{FOLLOWED_TTL, shell_word, token, toml_text};
use crate::cli::private_file::make_private;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_postgres::{Administrator, Reader};
use gcache_runtime::config::{MAX_GROUPS_BYTES, SourceFile, parse_groups};
use gcache_runtime::file;
use gcache_runtime::security::read_token_file;
use gcache_sql::Learning;
use gcache_sql::model::keys::sha256_hex;

/// The first line of a configuration whose role the setup has created, and may therefore change and drop.
const CONFIG_HEADER: &str =
    "# Written by gcache setup. It has the password of gcache's database role.";

/// The first line of a configuration with the role of `--role-url`.
const EXISTING_ROLE_HEADER: &str =
    "# Written by gcache setup. It has the password of a role that the setup did not create.";

/// The line of a configuration whose `search_path` a repeated setup updates.
const COPIED_PATH: &str =
    "# The URL has the search_path of the application's role. gcache setup updates it.";

/// gcache's login to the database.
pub(super) struct Login {
    pub(super) reader: Reader,
    pub(super) url: String,
    /// Whether the role predates the setup.
    pub(super) is_existing: bool,
    /// Whether the URL's `search_path` is a copy, and not the user's choice.
    pub(super) has_copied_path: bool,
}

/// The files as they were at the start.
pub(super) struct Files {
    group: String,
    includes_secrets: bool,
    /// Whether a service reads the groups file through its group.
    is_for_service: bool,
    pub(super) config_path: PathBuf,
    pub(super) groups_path: PathBuf,
    pub(super) token_path: PathBuf,
    config: Option<String>,
    groups_text: String,
    pub(super) groups: Vec<(String, GroupDefinition)>,
}

/// What the files are to contain.
pub(super) struct Contents {
    groups_text: String,
    pub(super) definition: GroupDefinition,
    /// `None` if the group exists, and its token is not in the token file.
    token: Option<String>,
}

fn read(path: &Path) -> Result<Option<String>, Failure> {
    match file::read_text(path, MAX_GROUPS_BYTES as u64) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text
            .map(Some)
            .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display()))),
    }
}

fn parse(path: &Path, text: &str) -> Result<Vec<(String, GroupDefinition)>, Failure> {
    if DeTable::parse(text).is_ok_and(|it| it.get_ref().is_empty()) {
        return Ok(Vec::new());
    }
    Ok(parse_groups(SourceFile {
        name: &path.display().to_string(),
        text,
    })?)
}

/// Calls `use_value` with the value at `path` in a TOML text, and with the range of its bytes.
fn find<T>(
    text: &str,
    path: &[&str],
    use_value: impl FnOnce(&DeValue<'_>, std::ops::Range<usize>) -> Option<T>,
) -> Option<T> {
    let root = DeTable::parse(text).ok()?;
    let (first, rest) = path.split_first()?;
    let mut value = root.get_ref().get(*first)?;
    for key in rest {
        let DeValue::Table(table) = value.get_ref() else {
            return None;
        };
        value = table.get(*key)?;
    }
    use_value(value.get_ref(), value.span())
}

impl Files {
    pub(super) fn read(args: &Setup) -> Result<Self, Failure> {
        let dir = args.dir.strip_prefix(".").unwrap_or(&args.dir);
        if !args.dir.is_dir() {
            return Err(Failure::Usage(format!(
                "--dir {} is not a directory",
                args.dir.display()
            )));
        }
        let groups_path = dir
            .parent()
            .filter(|_| args.service)
            .unwrap_or(dir)
            .join("groups.toml");
        let (config_path, groups_text) = (
            dir.join("gcache.toml"),
            read(&groups_path)?.unwrap_or_default(),
        );
        Ok(Self {
            group: args.group.clone(),
            includes_secrets: args.include_secrets,
            is_for_service: args.service,
            config: read(&config_path)?,
            groups: parse(&groups_path, &groups_text)?,
            token_path: dir.join(format!("{}.token", args.group)),
            config_path,
            groups_path,
            groups_text,
        })
    }

    pub(super) fn describe(&self) -> String {
        let [config, groups, token] =
            [&self.config_path, &self.groups_path, &self.token_path].map(|it| it.display());
        format!("{config}, {groups} and {token}")
    }

    fn definition(&self) -> Option<&GroupDefinition> {
        Some(&self.groups.iter().find(|(name, _)| *name == self.group)?.1)
    }

    pub(super) fn learning(&self) -> Option<&Learning> {
        self.definition()?.learning().map(|it| &**it)
    }

    pub(super) fn other_group(&self) -> Option<&str> {
        self.groups
            .iter()
            .map(|(name, _)| &**name)
            .find(|name| *name != self.group)
    }

    /// The login of an earlier setup of this database.
    pub(super) fn login(&self, administrator: &Administrator) -> Result<Option<Login>, Failure> {
        let Some(text) = &self.config else {
            return Ok(None);
        };
        let has_line = |line| text.lines().any(|it| it == line);
        let url = find(text, &["origin", "url"], |it, _| {
            it.as_str().map(str::to_owned)
        });
        let is_existing = has_line(EXISTING_ROLE_HEADER);
        let url = url.filter(|_| is_existing || has_line(CONFIG_HEADER));
        let login = url
            .ok_or_else(|| "it is not from gcache setup".to_owned())
            .and_then(|url| {
                Ok(Login {
                    reader: administrator.reader_in(&url)?,
                    url,
                    is_existing,
                    has_copied_path: has_line(COPIED_PATH),
                })
            });
        let failed = |cause| {
            Failure::Failed(format!(
                "cannot use {}: {cause}; choose another --dir, or correct its origin.url",
                self.config_path.display()
            ))
        };
        login.map(Some).map_err(failed)
    }

    /// The files with which the group learns `tables`.
    pub(super) fn contents(&self, tables: BTreeSet<String>) -> Result<Contents, Failure> {
        let (group, learn) = (
            &self.group,
            toml_text::array_field("learn", tables.into_iter()),
        );
        let stored = match read_token_file(&self.token_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            list => list
                .map_err(|error| error.to_string())
                .and_then(token::checked),
        };
        let mut stored = stored
            .map_err(|cause| Failure::Usage(format!("{}: {cause}", self.token_path.display())))?;
        let (groups_text, token) = if let Some(definition) = self.definition() {
            let digests: Vec<_> = definition
                .tokens
                .iter()
                .map(|it| it.map(|byte| format!("{byte:02x}")).concat())
                .collect();
            stored.retain(|it| digests.contains(&sha256_hex(it.as_bytes())));
            (self.edited(&learn)?, stored.pop())
        } else {
            let token = stored
                .pop()
                .map_or_else(token::random, Ok)
                .map_err(|error| Failure::Failed(error.to_string()))?;
            let (digest, secrets) = (sha256_hex(token.as_bytes()), self.includes_secrets);
            let earlier = self.groups_text.trim_end();
            let text = format!(
                "{earlier}{}[groups.{group}]\nttl = \"{FOLLOWED_TTL}\"\nfollow = true\ntoken_sha256 = \"{digest}\"\n\
                 # The token can read these tables, except for secrets unless learn_secrets is true.\n\
                 {learn}learn_secrets = {secrets}\n",
                if earlier.is_empty() { "" } else { "\n\n" }
            );
            (text, Some(token))
        };
        let definition = parse(&self.groups_path, &groups_text)?
            .into_iter()
            .find(|(name, _)| name == group);
        Ok(Contents {
            definition: definition.expect("the text has the group").1,
            groups_text,
            token,
        })
    }

    /// The groups file with the field `learn` in place of the existing one.
    fn edited(&self, learn: &str) -> Result<String, Failure> {
        let mut text = self.groups_text.clone();
        let span =
            |text: &str, field| find(text, &["groups", &self.group, field], |_, span| Some(span));
        let range = span(&text, "learn").ok_or_else(|| {
            let (path, group) = (self.groups_path.display(), &self.group);
            Failure::Failed(format!("{path} has the group {group} without learn; add that field, or choose another --group"))
        })?;
        let mut value = learn.trim_start_matches("learn = ").trim_end().to_owned();
        if self.includes_secrets && span(&text, "learn_secrets").is_none() {
            value += "\nlearn_secrets = true";
        }
        text.replace_range(range, &value);
        if let Some(range) = span(&text, "learn_secrets").filter(|_| self.includes_secrets) {
            text.replace_range(range, "true");
        }
        Ok(text)
    }

    /// Returns whether an existing configuration has changed.
    pub(super) fn write_config(&self, login: &Login) -> Result<bool, Failure> {
        let field = toml_text::field("url", &login.url);
        let header = if login.is_existing {
            EXISTING_ROLE_HEADER
        } else {
            CONFIG_HEADER
        };
        let mut text = self
            .config
            .clone()
            .unwrap_or_else(|| format!("{header}\n[origin]\n{field}"));
        if let Some(range) = find(&text, &["origin", "url"], |it, range| {
            (it.as_str()? != login.url).then_some(range)
        }) {
            text.replace_range(range, field.trim_start_matches("url = ").trim_end());
        }
        if !login.has_copied_path {
            text = text.replace(COPIED_PATH, "");
        } else if !text.contains(COPIED_PATH) {
            text = text.replacen(header, &format!("{header}\n{COPIED_PATH}"), 1);
        }
        if self.config.as_ref() == Some(&text) {
            return Ok(false);
        }
        replace(&self.config_path, &text, 0o600).map(|()| self.config.is_some())
    }

    pub(super) fn write_group(&self, contents: &Contents) -> Result<(), Failure> {
        if let Some(token) = contents
            .token
            .as_ref()
            .filter(|_| !self.token_path.exists())
        {
            replace(&self.token_path, &format!("{token}\n"), 0o600)?;
        }
        // The groups file has the token's digest, with which another user could pose as the server.
        for path in [&self.config_path, &self.token_path, &self.groups_path] {
            let is_shared = self.is_for_service && *path == self.groups_path;
            if let Err(error) = File::open(path).and_then(|file| make_private(&file, is_shared))
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(Failure::Failed(format!(
                    "cannot make {} private: {error}",
                    path.display()
                )));
            }
        }
        self.hide_from_git()?;
        let mode = if self.is_for_service { 0o640 } else { 0o600 };
        replace(&self.groups_path, &contents.groups_text, mode)
    }

    fn is_in_checkout(&self) -> bool {
        let directory = self.config_path.with_file_name(".").canonicalize();
        !self.is_for_service
            && directory.is_ok_and(|it| it.ancestors().any(|it| it.join(".git").exists()))
    }

    /// Fails if Git tracks a file with secrets, since `.gitignore` does not apply to it.
    pub(super) fn check_untracked(&self) -> Result<(), Failure> {
        if !self.is_in_checkout() {
            return Ok(());
        }
        let is_tracked = |path: &&PathBuf| {
            // The repository's configuration could otherwise name a program for this command to run.
            let options = ["-c", "core.fsmonitor=", "ls-files", "--error-unmatch", "--"];
            let mut git = Command::new("git");
            git.current_dir(path.with_file_name("."));
            let output = git.args(options).args(path.file_name()).output();
            output.is_ok_and(|it| it.status.success())
        };
        let paths = [&self.config_path, &self.groups_path, &self.token_path];
        let tracked = paths.into_iter().filter(is_tracked);
        let words: Vec<_> = tracked
            .map(|it| shell_word(&it.display().to_string()))
            .collect();
        if words.is_empty() {
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "the setup keeps secrets in files that Git tracks; first run: git rm --cached {}",
            words.join(" ")
        )))
    }

    /// In a Git checkout, lists the files with secrets in the `.gitignore` of their directory.
    fn hide_from_git(&self) -> Result<(), Failure> {
        let path = self.config_path.with_file_name(".gitignore");
        if !self.is_in_checkout() {
            return Ok(());
        }
        let (earlier, token) = (
            read(&path)?.unwrap_or_default(),
            format!("/{}.token", self.group),
        );
        let mut missing = vec!["/gcache.toml", "/groups.toml", &token, "/gcache-data/"];
        missing.retain(|name| !earlier.lines().any(|line| line == *name));
        if missing.is_empty() {
            return Ok(());
        }
        let separator = if earlier.is_empty() || earlier.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        let lines = format!(
            "{separator}# These have gcache's secrets.\n{}\n",
            missing.join("\n")
        );
        let file = OpenOptions::new().append(true).create(true).open(&path);
        file.and_then(|mut file| file.write_all(lines.as_bytes()))
            .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", path.display())))
    }

    /// Deletes the configuration last, so that a failed undo can be repeated.
    pub(super) fn delete(&self) -> Result<(), Failure> {
        for path in [&self.token_path, &self.groups_path, &self.config_path] {
            if let Err(error) = fs::remove_file(path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(Failure::Failed(format!(
                    "cannot delete {}: {error}",
                    path.display()
                )));
            }
        }
        Ok(())
    }
}

/// Writes a file atomically. An existing one keeps its permissions and owner, and a link keeps its target.
fn replace(path: &Path, text: &str, new_mode: u32) -> Result<(), Failure> {
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let temporary = target.with_extension(format!("{:016x}.tmp", fastrand::u64(..)));
    let write = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(new_mode)
            .open(&temporary)?;
        if let Ok(old) = fs::metadata(&target) {
            file.set_permissions(old.permissions())?;
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &target)
    };
    write().map_err(|error| {
        let _already_failed = fs::remove_file(&temporary);
        Failure::Failed(format!("cannot write {}: {error}", path.display()))
    })
}
