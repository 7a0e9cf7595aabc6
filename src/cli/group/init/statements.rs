//! Generates a statement group from a file of SQL, with one statement per shape and none of its values.

use std::collections::BTreeMap;
use std::path::Path;

use super::follow::{self, Decision, FollowMode, shell_word};
use super::inputs::{Selection, name_from, note, select};
use super::propose::FOLLOWED_TTL;
use super::{Options, check_ttl, token, toml_text};
use crate::cli::failure::Failure;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_postgres::PgError;
use gcache_postgres::catalog::{Catalog, Table};
use gcache_postgres::setup::SetupOptions;
use gcache_runtime::config::{RuntimeConfig, SourceFile, parse_groups};
use gcache_runtime::file;
use gcache_sql::learning::secrets::is_credential_table;
use gcache_sql::{Derivation, Derived, MAX_STATEMENTS};
use gcache_types::escape;
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::{TableName, spelling};

const MAX_FILE_BYTES: u64 = 32 << 20;

/// The limit on the SQL of the group, which leaves room for other groups in the replicated state.
const MAX_SQL_BYTES: usize = 1792 << 10;

/// The number of line numbers that are listed for one reason.
const MAX_LINES: usize = 8;

/// The functions that return all columns of a row.
const ROW_FUNCTIONS: [&str; 6] = [
    "array_agg",
    "json_agg",
    "jsonb_agg",
    "row_to_json",
    "to_json",
    "to_jsonb",
];

/// A generated statement group.
pub(in crate::cli) struct Generated {
    /// The text of the groups file.
    pub(in crate::cli) file: String,
    pub(in crate::cli) groups: Vec<(String, GroupDefinition)>,
    pub(in crate::cli) summary: Vec<String>,
}

/// The statements of a file.
#[derive(Default)]
struct Candidates {
    /// The lines of the skipped statements, by reason.
    skipped: BTreeMap<String, Vec<usize>>,
    /// The same for listed statements that may not match the application's SQL.
    warnings: BTreeMap<String, Vec<usize>>,
    /// The names of the listed statements that still have a string.
    with_strings: Vec<String>,
}

/// Fails if no statement of the file can be cached.
pub(in crate::cli) async fn generate(
    catalog: &Catalog,
    path: &Path,
    token_file: Option<&Path>,
    options: &Options,
    config: &RuntimeConfig,
) -> Result<Generated, Failure> {
    check_ttl(options)?;
    let shown = path.display().to_string();
    let text = file::read_text(path, MAX_FILE_BYTES)
        .map_err(|error| Failure::Usage(format!("cannot read {shown}: {error}")))?;
    let failed =
        |error: PgError| Failure::Failed(format!("{}: {}", catalog.describe(), error.message));
    let mut candidates = Candidates::default();
    let entries = candidates
        .check(&text, catalog, options)
        .await
        .map_err(failed)?;
    let mut summary = candidates.summary(token_file.is_some(), options);
    if entries.is_empty() {
        summary.insert(0, format!("found no statement to cache in {shown}"));
        return Err(Failure::Failed(summary.join("\n")));
    }
    let name = name_from(&path.file_stem().unwrap_or_default().to_string_lossy());
    let ttl = toml_text::field("ttl", options.ttl.as_deref().unwrap_or(FOLLOWED_TTL));
    let token = token_file
        .map(token::field)
        .transpose()?
        .unwrap_or_default();
    let file = format!(
        "[groups.{name}]\n{ttl}follow = true\n{token}\n[groups.{name}.statements]\n{}",
        entries.concat()
    );
    let groups = parse_groups(SourceFile {
        name: "the generated group",
        text: &file,
    })?;
    let plural = if entries.len() == 1 { "" } else { "s" };
    summary.insert(
        0,
        format!("group {name} has {} statement{plural}", entries.len()),
    );
    let setup = catalog
        .follow_setup(
            &[&groups[0].1],
            &SetupOptions::new(&config.changes.publication),
        )
        .await;
    let command = repeat_command(&shown, token_file, options);
    let outcome = follow::decide(&setup.map_err(failed)?, FollowMode::WhenReady, &command);
    if let [Decision::Unsupported(reason)] = &outcome.decisions[..] {
        summary.push(format!(
            "the group cannot be followed: {}",
            escape::line(reason)
        ));
    }
    summary.extend(outcome.notices);
    Ok(Generated {
        file,
        groups,
        summary,
    })
}

/// The command that generates the same group again.
fn repeat_command(file: &str, token_file: Option<&Path>, options: &Options) -> String {
    let token =
        token_file.map(|it| format!(" --token-file={}", shell_word(&it.display().to_string())));
    let secrets = options.include_secrets.then_some(" --include-secrets");
    format!(
        "gcache group init --origin URL --statements={}{}{}",
        shell_word(file),
        token.unwrap_or_default(),
        secrets.unwrap_or_default()
    )
}

impl Candidates {
    fn summary(&self, has_token: bool, options: &Options) -> Vec<String> {
        let mut summary = describe_lines("skipped", &self.skipped);
        summary.extend(describe_lines("check", &self.warnings));
        let has_reason = |words| self.skipped.keys().any(|reason| reason.contains(words));
        if has_reason("(42501)") {
            summary.push("to list the denied statements, run GRANT SELECT ON TABLE name TO role for the role in --origin, and repeat this command".to_owned());
        }
        if !has_token && (options.include_secrets || has_reason("may hold secrets")) {
            summary.push("every client of gcache can read the listed statements; `gcache group init --token-file FILE` restricts them to a token".to_owned());
        }
        if !self.with_strings.is_empty() {
            let names = self.with_strings.join(", ");
            summary.push(format!("these statements keep strings, and match only with the same ones; check them for private data: {names}"));
        }
        summary
    }

    fn skip(&mut self, line: usize, reason: &str) {
        note(&mut self.skipped, reason, line);
    }

    /// Returns the TOML of the statements that can be cached, sorted by name, and skips the others.
    async fn check(
        &mut self,
        text: &str,
        catalog: &Catalog,
        options: &Options,
    ) -> Result<Vec<String>, PgError> {
        let Selection {
            mut listed,
            derivation,
            skipped,
            warnings,
        } = select(text, catalog).await?;
        (self.skipped, self.warnings) = (skipped, warnings);
        let (tables, mut entries, mut bytes) = (catalog.tables().await?, BTreeMap::new(), 0);
        // Only an accepted statement may be planned, which can run its functions.
        let mut accepted = Vec::new();
        listed.retain(|(name, line, _)| {
            let derived = derivation.statements[name].as_ref();
            accepted.extend(derived.ok());
            derived
                .inspect_err(|reason| self.skip(*line, reason))
                .is_ok()
        });
        let texts: Vec<&str> = listed.iter().map(|(.., sql)| sql.as_str()).collect();
        let results = accepted
            .into_iter()
            .zip(catalog.result_columns(&texts).await?);
        for ((name, line, sql), (derived, columns)) in listed.into_iter().zip(results) {
            let columns = match columns {
                Ok(columns) => columns,
                // Some privileges are checked only when a statement runs.
                Err(error) => {
                    self.skip(line, &error.message);
                    continue;
                }
            };
            if !options.include_secrets
                && let Some(secret) =
                    secret(&sql, columns, &read_tables(&derivation, derived, &tables))
            {
                self.skip(
                    line,
                    &format!("{secret} may hold secrets; --include-secrets lists it anyway"),
                );
            } else if derived.bindings.is_empty() {
                self.skip(line, "it reads no table");
            } else if entries.len() == MAX_STATEMENTS || bytes + sql.len() > MAX_SQL_BYTES {
                self.skip(line, "the group is full");
            } else {
                bytes += sql.len();
                if tokenize(&sql)
                    .iter()
                    .any(|token| token.kind == Kind::Literal)
                {
                    self.with_strings.push(name.clone());
                }
                let entry = toml_text::comment(&derivation.describe(derived))
                    + &toml_text::field(&name, &sql);
                entries.insert(name, entry);
            }
        }
        Ok(entries.into_values().collect())
    }
}

fn describe_lines(verb: &str, by_reason: &BTreeMap<String, Vec<usize>>) -> Vec<String> {
    let describe = |(reason, lines): (&String, &Vec<usize>)| {
        let mut numbers: Vec<String> = lines.iter().take(MAX_LINES).map(usize::to_string).collect();
        numbers.extend(
            (lines.len() > MAX_LINES).then(|| format!("and {} more", lines.len() - MAX_LINES)),
        );
        let plural = if lines.len() == 1 { "" } else { "s" };
        format!(
            "{verb} line{plural} {}: {}",
            numbers.join(", "),
            escape::line(reason)
        )
    };
    by_reason.iter().map(describe).collect()
}

fn read_tables<'a>(
    derivation: &Derivation,
    derived: &Derived,
    tables: &'a [Table],
) -> Vec<&'a Table> {
    let names = derived
        .bindings
        .iter()
        .map(|it| TableName::parse_or_literal(&derivation.dependencies[it.dependency].table));
    let find = |name: TableName| {
        tables
            .iter()
            .find(|it| it.name == name.name && Some(&it.schema) == name.schema.as_ref())
    };
    names.filter_map(find).collect()
}

/// A table or column with a secret-looking name that the statement returns or mentions.
fn secret(sql: &str, mut names: Vec<String>, tables: &[&Table]) -> Option<String> {
    let tokens = tokenize(sql);
    names.extend(tokens.iter().filter_map(Token::identifier));
    let returns_rows = tokens
        .windows(5)
        .any(|it| it[0].is_any(&ROW_FUNCTIONS) && (it[3].is_any(&[")", "order"]) || it[4].is("*")));
    tables.iter().find_map(|table| {
        if is_credential_table(&table.name) {
            return Some(spelling(&table.name));
        }
        let mut read = table
            .columns
            .iter()
            .filter(|column| returns_rows || names.contains(&column.name));
        let column = read.find(|column| table.is_secret(column))?;
        Some(format!(
            "{}.{}",
            spelling(&table.name),
            spelling(&column.name)
        ))
    })
}
