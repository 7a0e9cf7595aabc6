//! Reads the settings under which statement groups load their results.
//!
//! Until a session loads an extension's library, `pg_settings` hides the extension's settings, and `current_setting`
//! returns them as they were written, or NULL. Both that spelling and the normalized one are read.
//!
//! Each request is one simple query, and therefore one transaction in one session, also behind a pooler.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::source::ChangeSource;
use crate::error::{PgError, bad_statement, statement_error, unavailable};
use crate::load::settings::DIGEST;
use crate::pool::catalog_path::CATALOG_PATH;
use crate::pool::dial::dedicated::Purpose;
use gcache_sql::model::comparison::{Comparison, EMPTY_DIGEST, custom_names, is_compared};

/// Limits the replicated state and the hooks' query. PostgreSQL itself contributes fewer than 100.
const MAX_SETTINGS: usize = 1024;

/// A hardened database may hide either catalog.
const READABLE_CATALOGS: &str = "SELECT name FROM pg_catalog.unnest('{pg_db_role_setting,pg_extension}'::text[]) AS name \
    WHERE pg_catalog.has_table_privilege('pg_catalog.' || name, 'SELECT')";

/// One C function for each library of the installed extensions.
const LIBRARIES: &str = "SELECT pg_catalog.min(p.oid) FROM pg_catalog.pg_proc p \
    JOIN pg_catalog.pg_depend d ON d.classid = p.tableoid AND d.objid = p.oid AND d.deptype = 'e' \
    WHERE p.probin IS NOT NULL AND pg_catalog.has_function_privilege(p.oid, 'EXECUTE') GROUP BY p.probin ORDER BY 1";

/// Gives up the right to read all settings for one transaction, because no catalog tells which ones need it. Returns
/// no rows.
const AS_ORDINARY_ROLE: &str = "SELECT FROM (SELECT rolname FROM pg_catalog.pg_roles \
      WHERE pg_catalog.pg_has_role('pg_read_all_settings', 'USAGE') \
        AND NOT pg_catalog.pg_has_role(oid, 'pg_read_all_settings', 'USAGE') AND pg_catalog.pg_has_role(oid, \
          CASE WHEN pg_catalog.current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END) \
      ORDER BY oid LIMIT 1) AS r \
    WHERE pg_catalog.set_config('role', rolname, true) IS NULL";

/// Each setting, and whether sessions can differ in it. A role that cannot give up its right to read all settings omits
/// those that only superusers may change, some of which an application may not read.
const DEFINED: &str = "SELECT name, context IN ('user', 'backend') OR context IN ('superuser', 'superuser-backend') \
    AND NOT pg_catalog.pg_has_role('pg_read_all_settings', 'USAGE') FROM pg_catalog.pg_settings";

/// The names that are set for this database, or for any role in it.
const CONFIGURED: &str = "SELECT DISTINCT pg_catalog.split_part(pg_catalog.unnest(setconfig), '=', 1) \
    FROM pg_catalog.pg_db_role_setting \
    WHERE setdatabase IN (0, (SELECT datid FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())))";

/// Changes with `ALTER ROLE`, `ALTER DATABASE`, a configuration reload and the installed extensions.
#[derive(PartialEq, Eq)]
pub struct SettingsVersion {
    text: String,
    sees_roles: bool,
}

/// The settings to compare.
pub struct SettingNames {
    names: BTreeSet<String>,
    /// The SQL that loads the libraries that define them.
    load_libraries: String,
}

/// The settings of one session.
pub struct SessionSettings {
    /// Digests of the settings' values.
    pub comparison: Comparison,
    /// When the session began; 0 if that is hidden.
    pub started_at_unix_us: i64,
}

impl SettingsVersion {
    /// Uses no transaction, so `client` may be shared.
    pub async fn read(client: &Client) -> Result<Self, PgError> {
        let catalogs = texts(client, READABLE_CATALOGS).await?;
        let mut query = "SELECT pg_catalog.pg_conf_load_time()::text".to_owned();
        for name in &catalogs {
            query += &format!(
                " || ' ' || pg_catalog.hash_array_extended(ARRAY(SELECT xmin FROM pg_catalog.{name}), 0)::text"
            );
        }
        Ok(Self {
            text: texts(client, &query).await?.concat(),
            sees_roles: catalogs.iter().any(|name| name == "pg_db_role_setting"),
        })
    }

    /// Whether the settings can change while the version does not. A pooler replaces its sessions at any time.
    pub fn misses_changes(&self, source: &ChangeSource) -> bool {
        !self.sees_roles || source.is_pooled()
    }
}

impl ChangeSource {
    /// Whether loads go through a pooler.
    pub fn is_pooled(&self) -> bool {
        self.origin.is_pooled
    }

    /// Lists the settings to compare. This loads libraries into the session of `client`, which should then be closed.
    pub async fn setting_names(
        &self,
        client: &Client,
        version: &SettingsVersion,
    ) -> Result<SettingNames, PgError> {
        let mut load_libraries = String::new();
        for oid in texts(client, LIBRARIES).await? {
            // Unlike LOAD, the validator needs no superuser. It does not call the function.
            let load = format!(
                "SELECT WHERE CASE WHEN pg_catalog.has_function_privilege({oid}::oid, 'EXECUTE') \
                 THEN pg_catalog.fmgr_c_validator({oid}::oid) IS NULL END;"
            );
            if succeeds(client, &load).await? {
                load_libraries += &load;
            }
        }
        let mut known = BTreeMap::new();
        for row in rows(client, &format!("{AS_ORDINARY_ROLE}; {DEFINED}")).await? {
            known.insert(text(&row, 0).to_ascii_lowercase(), text(&row, 1) == "t");
        }
        let mut custom = custom_names(self.origin.primary.connections.dialer().url_options());
        if version.sees_roles {
            custom.extend(texts(client, CONFIGURED).await?);
        }
        for name in custom.iter().map(|name| name.to_ascii_lowercase()) {
            if name.contains('.') && is_compared(&name) && !known.contains_key(&name) {
                let read = format!(
                    "{AS_ORDINARY_ROLE}; SELECT pg_catalog.current_setting('{name}', true) IS NULL"
                );
                known.insert(name, succeeds(client, &read).await?);
            }
        }
        known.retain(|name, is_listed| *is_listed && is_compared(name));
        if known.len() > MAX_SETTINGS {
            return Err(bad_statement(format!(
                "there are more than {MAX_SETTINGS} settings to compare"
            )));
        }
        Ok(SettingNames {
            names: known.into_keys().collect(),
            load_libraries,
        })
    }

    /// Reads the settings through `origin.url`, whose role and options can differ from those of `changes.url`. Without a
    /// pooler it logs in, for which one reserved connection must be closed. Cancel-safe.
    pub async fn session_settings(&self, names: &SettingNames) -> Result<SessionSettings, PgError> {
        let primary = &self.origin.primary;
        if self.is_pooled() {
            return primary
                .query_monitor(async |connection| names.read(connection.client()).await)
                .await;
        }
        let pool = &primary.connections;
        let opened = pool
            .dialer()
            .open_dedicated(Purpose::Sql, &pool.permits)
            .await;
        let opened = opened.map_err(|failure| failure.error)?;
        let settings = names.read(&opened.client).await;
        opened.close().await;
        settings
    }
}

impl SettingNames {
    async fn read(&self, client: &Client) -> Result<SessionSettings, PgError> {
        let Self {
            names,
            load_libraries,
        } = self;
        let list = Vec::from_iter(names.iter().map(String::as_str)).join(",");
        let listed =
            format!("pg_catalog.unnest('{{{list}}}'::text[]) WITH ORDINALITY AS l (name, n)");
        // Loads pin `quote_all_identifiers`, behind a pooler only for their own transactions.
        let query = format!(
            "{CATALOG_PATH}; SET LOCAL quote_all_identifiers = off; SET LOCAL lock_timeout = '1s'; SET LOCAL jit = off; \
             SELECT session_user, COALESCE((SELECT extract(epoch FROM backend_start) * 1000000 \
               FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())), 0)::int8; \
             SELECT {DIGEST} FROM {listed} ORDER BY n; \
             {load_libraries} \
             SELECT {DIGEST}, source <> 'default', source = 'default' OR setting = boot_val FROM {listed} \
               LEFT JOIN pg_catalog.pg_settings AS s (spelling) ON pg_catalog.lower(spelling COLLATE \"C\") = name \
               ORDER BY n"
        );
        let settings = self.parse(&rows(client, &query).await?);
        settings.ok_or_else(|| unavailable("unexpected result of the settings query"))
    }

    fn parse(&self, rows: &[SimpleQueryRow]) -> Option<SessionSettings> {
        let (session, rows) = rows.split_first()?;
        let digest = |row| text(row, 0).parse().ok().map(i64::cast_unsigned);
        let mut digests = BTreeMap::new();
        for (index, name) in self.names.iter().enumerate() {
            let (written, loaded) = (rows.get(index)?, rows.get(self.names.len() + index)?);
            let (is_set, is_default) = (text(loaded, 1) == "t", text(loaded, 2) == "t");
            let mut spellings = BTreeSet::from([digest(loaded)?]);
            // A library ignores a value that is invalid, or that the role may not set.
            spellings.extend(is_set.then_some(digest(written)?));
            spellings.extend((is_default && name.contains('.')).then_some(EMPTY_DIGEST));
            digests.insert(name.clone(), Vec::from_iter(spellings));
        }
        let role = text(session, 0).to_owned();
        Some(SessionSettings {
            comparison: Comparison { role, digests },
            started_at_unix_us: text(session, 1).parse().ok()?,
        })
    }
}

/// Whether the server accepts `query`. A timeout or a lost connection decides nothing, and is an error.
async fn succeeds(client: &Client, query: &str) -> Result<bool, PgError> {
    let is_transient = |code: &str| code.starts_with("57") || code == "55P03";
    match client.batch_execute(query).await {
        Err(error) if error.code().is_none_or(|it| is_transient(it.code())) => {
            Err(statement_error(&error))
        }
        result => Ok(result.is_ok()),
    }
}

async fn rows(client: &Client, query: &str) -> Result<Vec<SimpleQueryRow>, PgError> {
    let messages = client.simple_query(query).await;
    let messages = messages.map_err(|error| statement_error(&error))?;
    let rows = messages.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    Ok(rows.collect())
}

/// The first column of each row.
async fn texts(client: &Client, query: &str) -> Result<Vec<String>, PgError> {
    let rows = rows(client, query).await?;
    Ok(rows.iter().map(|row| text(row, 0).to_owned()).collect())
}

fn text(row: &SimpleQueryRow, column: usize) -> &str {
    row.try_get(column).ok().flatten().unwrap_or_default()
}
