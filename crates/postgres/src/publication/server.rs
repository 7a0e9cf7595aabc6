//! Checks the server's settings, the nodes' role and the publication for logical replication.

use postgres_types::Type;
use serde::Deserialize;

use super::record::{MARKER, Record};
use crate::error::{PgError, bad_statement, unavailable};
use crate::pool::one_shot::Parameter;
use crate::replication::old_minor::{fixed_release, lost_default_warning};
use crate::schema::quote::identifier;
use crate::schema::session::Session;

/// The oldest supported `server_version_num`.
const MIN_VERSION: u32 = 150_000;

/// The first `server_version_num` that can publish generated columns.
const GENERATED_COLUMNS_VERSION: u32 = 180_000;

/// The peak number of slots and WAL senders per cluster: one for the reader, two for the spare while it replaces its
/// slot copy, and one for a former reader that has not timed out yet.
const NEEDED_SLOTS: i64 = 4;

/// A row of `server.sql`.
#[derive(Debug, Deserialize)]
pub struct Server {
    pub version: u32,
    wal_level: String,
    synchronous_standby_names: String,
    /// Whether the server has to convert the stream to UTF-8.
    converts_stream: bool,
    /// RDS and Aurora, which grant replication through a role.
    pub(crate) is_rds: bool,
    slots: Capacity,
    senders: Capacity,
    /// A slot through which a gcache cluster follows this database.
    pub(crate) own_slot: Option<String>,
    /// The database's other logical replication slots.
    pub(crate) other_slots: Vec<String>,
    /// A consumer that needs no publication, and so may read any table.
    pub(crate) unlisted_consumer: Option<String>,
    role: Option<Role>,
    pub guard: GuardState,
    pub publication: Option<Publication>,
    #[serde(skip)]
    pub(crate) publication_name: String,
}

#[derive(Debug, Deserialize)]
struct Capacity {
    limit: i64,
    used: i64,
}

#[derive(Debug, Default, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent catalog flags")]
pub struct Role {
    pub name: String,
    /// Whether this connection has logged in as the role.
    pub(crate) is_session: bool,
    pub(crate) is_superuser: bool,
    pub(crate) can_replicate: bool,
    /// Whether it does not exist yet, and so has the privileges of `PUBLIC`.
    #[serde(skip)]
    pub is_new: bool,
}

#[derive(Debug, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent catalog flags")]
pub struct Publication {
    has_all_tables: bool,
    pub(crate) has_all_operations: bool,
    pub(crate) is_via_root: bool,
    pub(crate) has_generated_columns: bool,
    /// The OIDs of the tables that it lists.
    pub tables: Vec<u32>,
    /// Whether it lists `TABLES IN SCHEMA`.
    pub(crate) has_schemas: bool,
    pub comment: Option<String>,
}

impl Server {
    /// Reads the settings, with the attributes of `role` or else of the session's role.
    ///
    /// # Errors
    /// The server is too old or unavailable, or the role does not exist.
    pub async fn read(
        session: Session<'_>,
        publication: &str,
        role: Option<&str>,
    ) -> Result<Self, PgError> {
        let parameters: [Parameter<'_>; 3] = [
            (&publication, Type::TEXT),
            (&role, Type::TEXT),
            (&GUARD_VERSION, Type::TEXT),
        ];
        let documents = session.documents(include_str!("server.sql"), &parameters);
        let server: Option<Self> = documents.await?.pop();
        let mut server = server.ok_or_else(|| unavailable("the server reported no settings"))?;
        if server.version < MIN_VERSION {
            return Err(bad_statement(format!(
                "follow needs PostgreSQL 15 or later, but the server runs version {}",
                server.version / 10_000
            )));
        }
        if server.role.is_none() {
            let role = identifier(role.unwrap_or_default());
            return Err(bad_statement(format!("the role {role} does not exist")));
        }
        publication.clone_into(&mut server.publication_name);
        Ok(server)
    }

    /// Replaces the role with one that will be created without any attribute.
    pub(crate) fn with_new_role(self, name: &str) -> Self {
        let role = Role {
            name: name.to_owned(),
            is_new: true,
            ..Role::default()
        };
        Self {
            role: Some(role),
            ..self
        }
    }

    pub fn role(&self) -> &Role {
        self.role.as_ref().expect("`read` checks that it exists")
    }

    /// Fails if the database has lost its guard.
    pub(crate) fn check_guard(&self) -> Result<(), PgError> {
        if self.guard == GuardState::Current {
            return Ok(());
        }
        let problem = self.guard.problem(Record::from_server(self).guard);
        problem.map_or(Ok(()), |it| Err(bad_statement(it)))
    }

    /// Fails if the publication has no record, which says whether it needs the guard, and whose privileges apply.
    pub(crate) fn check_record(&self) -> Result<(), PgError> {
        let comment = self.publication.as_ref().map(|it| it.comment.as_deref());
        if comment.is_some_and(|it| !it.unwrap_or_default().contains(MARKER)) {
            return Err(bad_statement(format!(
                "the publication's comment lacks the setup's record, as after a restore without comments; {REPEAT_SETUP}"
            )));
        }
        Ok(())
    }

    pub(crate) fn is_logical(&self) -> bool {
        self.wal_level == "logical"
    }

    pub(crate) fn can_publish_generated_columns(&self) -> bool {
        self.version >= GENERATED_COLUMNS_VERSION
    }

    /// The statement that lets the role replicate, unless it already can.
    pub fn grant(&self) -> Option<String> {
        let role = identifier(&self.role().name);
        (!self.role().can_replicate).then(|| {
            if self.is_rds {
                format!("GRANT rds_replication TO {role};")
            } else {
                format!("ALTER ROLE {role} REPLICATION;")
            }
        })
    }

    /// The settings that prevent following, each with its remedy.
    pub fn errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        if !self.is_logical() {
            let remedy = if self.is_rds {
                "set rds.logical_replication = 1 in the parameter group and reboot the instance"
                    .to_owned()
            } else {
                self.change_setting("wal_level", "logical")
            };
            let level = &self.wal_level;
            errors.push(format!(
                "wal_level is {level}, but follow needs logical; {remedy}"
            ));
        }
        for (setting, resource, capacity) in [
            ("max_replication_slots", "replication slots", &self.slots),
            ("max_wal_senders", "WAL senders", &self.senders),
        ] {
            let free = capacity.limit - capacity.used;
            if free < NEEDED_SLOTS {
                let value = (capacity.used + NEEDED_SLOTS).to_string();
                let remedy = self.change_setting(setting, &value);
                errors.push(format!(
                    "follow needs {NEEDED_SLOTS} free {resource}, but the server has {free}; {remedy}"
                ));
            }
        }
        if matches_gcache(&self.synchronous_standby_names) {
            errors.push(format!(
                "synchronous_standby_names is {:?}, which would make gcache a synchronous standby, so that commits \
                 wait for it and not for a replica; list the application names of the real standbys instead",
                self.synchronous_standby_names
            ));
        }
        errors
    }

    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.converts_stream {
            warnings.push(
                "a changed row with a character that has no equivalent in UTF-8 resets all followed groups; gcache \
                 avoids this only for a single-byte encoding, and if its role has USAGE on the language plpgsql"
                    .to_owned(),
            );
        }
        warnings.extend(lost_default_warning(self.version));
        if let Some(fixed) = fixed_release(self.version) {
            warnings.push(format!(
                "before PostgreSQL {fixed}, a running stream can miss a table that is added to the publication, so \
                 gcache then starts a new one, which is a gap for all followed groups; install {fixed} or later"
            ));
        }
        if self
            .publication
            .as_ref()
            .is_some_and(|publication| publication.has_all_tables)
        {
            warnings.push(format!(
                "the publication {} is FOR ALL TABLES, so gcache receives every change, and UPDATE and DELETE fail \
                 on any table without a replica identity; prefer one that lists its tables",
                identifier(&self.publication_name)
            ));
        }
        warnings
    }

    fn change_setting(&self, name: &str, value: &str) -> String {
        if self.is_rds {
            format!("set {name} = {value} in the parameter group and reboot the instance")
        } else {
            format!(
                "change it in the settings of a managed service, or restart PostgreSQL after you run: ALTER SYSTEM SET \
                 {name} = {value};"
            )
        }
    }
}

/// Whether a value of `synchronous_standby_names` has `*`, or a name of gcache's connections.
fn matches_gcache(setting: &str) -> bool {
    let mut names = setting.split([',', '(', ')']);
    names.any(|name| {
        let name = name.trim().trim_matches('"');
        name == "*" || name.to_ascii_lowercase().starts_with("gcache/")
    })
}

/// A line of the guard's function. Change it with `setup/guard.sql`, so that a repeated setup replaces older functions.
pub const GUARD_VERSION: &str = "gcache guard, version 3";

pub(crate) const REPEAT_SETUP: &str =
    "repeat `gcache setup`, or run the script of `gcache changes sql`";

/// What a database has of the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuardState {
    Absent,
    /// One of its triggers is missing or disabled.
    Broken,
    /// An earlier release has installed it.
    Outdated,
    Current,
}

impl GuardState {
    /// Why nothing may be cached: a setup has installed the guard, and it no longer works.
    pub fn problem(self, recorded: Option<bool>) -> Option<String> {
        (recorded == Some(true) && matches!(self, Self::Absent | Self::Broken)).then(|| {
            format!(
                "the database has lost its guard, as a restore or pg_upgrade does; {REPEAT_SETUP}"
            )
        })
    }

    /// The upgrade step of a publication that was set up without a decision on the guard, or with an older guard.
    pub fn warning(self, recorded: Option<bool>) -> Option<String> {
        let problem = match (self, recorded) {
            (Self::Absent | Self::Broken, None) => {
                "the database has no guard, so a migration can make writes fail or leave wrong rows cached"
            }
            (Self::Outdated, None | Some(true)) => {
                "the database has an older guard, which misses some migrations and is part of dumps"
            }
            _ => return None,
        };
        Some(format!("{problem}; {REPEAT_SETUP}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_matches_in_every_form_of_the_standby_list() {
        for setting in [
            "*",
            "a, *",
            "ANY 1 (*)",
            "FIRST 2 (a,\"*\")",
            "\"GCache/n1\"",
        ] {
            assert!(matches_gcache(setting), "{setting}");
        }
        for setting in ["", "a", "ANY 1 (a, \"b*\")", "gcache_replica"] {
            assert!(!matches_gcache(setting), "{setting}");
        }
    }
}
