//! The session in which `gcache setup` changes the database.

use std::time::Duration;

use postgres_types::Type;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;

use super::login::{connect, describe};
use super::{
    ApplyError, CATALOG_PATH, Reader, STATEMENTS_TIMEOUT, WARNINGS, begin, check_name,
    create_or_update, login_config, select,
};
use crate::pool::dial::connector::{Connected, Connector};
use crate::setup::script::LOCK_CALL;
use crate::url;
use gcache_runtime::config::{self, Pooler};
use gcache_types::sql_lexer::tokenize;
use gcache_types::sql_names::quote_identifier;

/// How long a busy table is tried, and the pause between attempts.
const LOCK_RETRY_LIMIT: Duration = Duration::from_secs(30);
const LOCK_PAUSE: Duration = Duration::from_secs(1);

/// The limit of one attempt, which can include a wait for autovacuum.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(90);

/// The number of consecutive logins that must each get a new server process.
const POOLER_PROBES: usize = 3;

/// The database, the time, and whether the server process is older than the time `$1`.
const PROCESS: &str = "SELECT pg_catalog.current_database(), extract(epoch FROM pg_catalog.clock_timestamp())::double precision, \
    EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) \
    WHERE extract(epoch FROM backend_start)::double precision OPERATOR(pg_catalog.<) $1)";

const POOLER: &str = "nothing was changed: the URL leads to a connection pooler, but the setup and replication need \
    sessions of their own; pass the database's direct URL, without pgbouncer=true or origin.pooler";

/// The grants that the role `$1` still lacks on the database and the schemas `$2`.
const MISSING_GRANTS: &str = "SELECT format('GRANT CONNECT ON DATABASE %I TO %I;', current_database(), $1) \
    WHERE NOT has_database_privilege($1::name, current_database(), 'CONNECT') \
    UNION ALL SELECT format('GRANT USAGE ON SCHEMA %I TO %I;', name, $1) FROM unnest($2) AS name \
    WHERE NOT has_schema_privilege($1::name, name, 'USAGE')";

/// An event while a script runs.
pub enum Progress<'a> {
    /// So many of the transactions on tables have committed. A table can have several.
    Steps {
        /// The transactions that have committed.
        done: usize,
        /// All of the script's transactions on tables.
        total: usize,
    },
    /// A table is busy, and will be tried again. The text names the blocker.
    Blocked(&'a str),
}

/// A writable session on the primary. Errors are messages without credentials.
pub struct Administrator {
    session: Connected,
    url: config::PostgresUrl,
    /// The name of the connected database.
    pub database: String,
}

pub(super) async fn limited<T>(
    request: impl Future<Output = Result<T, impl Into<ApplyError>>>,
) -> Result<T, String> {
    let result = timeout(STATEMENTS_TIMEOUT, request).await;
    let result = result
        .map_err(|_| format!("the database did not respond within {STATEMENTS_TIMEOUT:?}"))?;
    result.map_err(|error| error.into().to_string())
}

fn statements(script: &str) -> Vec<&str> {
    let tokens = tokenize(script);
    let statements = tokens.split(|it| it.is(";"));
    statements
        .filter_map(|it| Some(&script[it.first()?.start..it.last()?.end()]))
        .collect()
}

impl Administrator {
    /// Fails behind a pooler, without leaving anything in its pool.
    pub async fn connect(
        url: &config::PostgresUrl,
        section: &config::OriginConfig,
    ) -> Result<Self, String> {
        let (address, tls, config) = login_config(url, section)?;
        if address.pooler(section) == Pooler::Transaction {
            return Err(POOLER.to_owned());
        }
        let (mut time, mut probes) = (0.0_f64, 0);
        loop {
            let session = connect(&config, &address.endpoints, &tls).await?;
            let row = limited(
                session
                    .client
                    .query_typed(PROCESS, &[(&time, Type::FLOAT8)]),
            )
            .await?
            .pop();
            let row = row.filter(|it| !it.get::<_, bool>(2)).ok_or(POOLER)?;
            (time, probes) = (row.get(1), probes + 1);
            if probes == POOLER_PROBES {
                // The notices are for psql.
                limited(
                    session.client.batch_execute(
                        "SET client_min_messages = warning; SET statement_timeout = 0",
                    ),
                )
                .await?;
                return Ok(Self {
                    session,
                    url: url.clone(),
                    database: row.get(0),
                });
            }
            session.close().await;
        }
    }

    /// Ends the session.
    pub async fn close(self) {
        self.session.close().await;
    }

    /// The URL with which `reader` reaches this database, with the parameters of `base` or else the session's.
    pub fn url_of(&self, reader: &Reader, base: Option<&str>) -> Result<String, String> {
        url::with_login(
            base.unwrap_or(self.url.expose()),
            &self.database,
            (&reader.name, &reader.password),
        )
    }

    /// The credentials in a URL that [`url_of`](Self::url_of) has returned for the same servers and database.
    pub fn reader_in(&self, text: &str) -> Result<Reader, String> {
        let address = url::resolve(text)?;
        let password = address
            .config
            .get_password()
            .filter(|_| address.has_own_password());
        let (name, password) = address
            .own_user()
            .zip(password)
            .ok_or("it has no user and password")?;
        let reader = Reader {
            name: name.to_owned(),
            password: String::from_utf8_lossy(password).into_owned(),
        };
        let [stored, own] =
            [address, url::resolve(&self.url_of(&reader, None)?)?].map(|it| it.describe());
        if stored == own {
            Ok(reader)
        } else {
            Err(format!("it is for {stored}, and not for {own}"))
        }
    }

    /// Whether `query` returns a row when its parameter is `role`.
    async fn returns_rows(&self, query: &str, role: &str) -> Result<bool, String> {
        let client = &self.session.client;
        let rows = limited(client.query_typed(query, &[(&role, Type::TEXT)])).await?;
        Ok(!rows.is_empty())
    }

    /// Returns whether a role with this name exists.
    pub async fn has_role(&self, name: &str) -> Result<bool, String> {
        check_name("role", name)?;
        let query = "SELECT FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) $1";
        self.returns_rows(query, name).await
    }

    /// Why an existing role is more than a reader, as a predicate that follows its name.
    pub async fn excess_of(&mut self, role: &str) -> Result<Option<String>, String> {
        limited(async {
            match begin(&mut self.session.client, role).await {
                Err(ApplyError::Conflict(reason)) => Ok(reason
                    .strip_suffix("; choose a role name that only gcache uses")
                    .map(str::to_owned)),
                result => result.map(|_| None),
            }
        })
        .await
    }

    /// Fails if the role may connect to the database, but its login is refused.
    pub async fn check_login(&self, role: &str, text: &str) -> Result<(), String> {
        let query = "SELECT WHERE pg_catalog.has_database_privilege($1::pg_catalog.name, pg_catalog.current_database(), 'CONNECT')";
        if self.returns_rows(query, role).await? {
            let address = url::resolve(text)?;
            let tls = Connector::new(&address).map_err(|error| error.to_string())?;
            connect(&address.config, &address.endpoints, &tls)
                .await?
                .close()
                .await;
        }
        Ok(())
    }

    /// Checks the session's privileges, in a transaction that it rolls back. That creates the role unless it
    /// `is_existing`, and runs those statements of `script` that lock no table. Returns warnings about the role.
    pub async fn rehearse(
        &mut self,
        reader: &Reader,
        is_existing: bool,
        schemas: &[&str],
        script: &str,
    ) -> Result<Vec<String>, String> {
        let (client, role) = (&mut self.session.client, &reader.name);
        let role_remedy = "--origin must be an administrator's URL; if your provider creates roles itself, create one \
            with the replication privilege, and pass --role-url";
        let transaction = if is_existing {
            limited(client.transaction()).await?
        } else {
            let mut transaction = limited(begin(client, role)).await?;
            let created = limited(create_or_update(&mut transaction, reader)).await;
            created.map_err(|cause| {
                format!("cannot set up the role {role}: {cause}; {role_remedy}")
            })?;
            transaction
        };
        limited(transaction.batch_execute(
            "SET LOCAL search_path TO DEFAULT; SET LOCAL lock_timeout = 500; SET LOCAL jit = off",
        ))
        .await?;
        let builds_index =
            |it: &str| it.starts_with("CREATE UNIQUE INDEX") || it.starts_with("DROP INDEX");
        for text in statements(script)
            .into_iter()
            .filter(|it| !it.contains(LOCK_CALL) && !builds_index(it))
        {
            // The guard's errors have their own remedies.
            if text.contains(" EVENT TRIGGER ") {
                limited(transaction.batch_execute(text)).await?;
                continue;
            }
            let remedy = if text.contains(" PUBLICATION ") {
                let database = quote_identifier(&self.database);
                format!(
                    "the administrator must be a member of the tables' owner, and needs GRANT CREATE ON DATABASE {database}"
                )
            } else if text.starts_with("GRANT USAGE") || text.starts_with("GRANT CONNECT") {
                "the administrator must be a member of its owner".to_owned()
            } else {
                role_remedy.to_owned()
            };
            limited(transaction.batch_execute(text))
                .await
                .map_err(|cause| format!("{cause}; {remedy}"))?;
        }
        limited(transaction.batch_execute(CATALOG_PATH)).await?;
        // PostgreSQL only warns of a grant that the session may not make.
        let missing = limited(transaction.query_typed(
            MISSING_GRANTS,
            &[(role, Type::TEXT), (&schemas, Type::TEXT_ARRAY)],
        ))
        .await?;
        if let Some(grant) = missing.first().map(|row| row.get::<_, &str>(0)) {
            return Err(format!(
                "the administrator must be a member of the object's owner to run: {grant}"
            ));
        }
        let warnings = limited(select(&transaction, WARNINGS, role)).await?;
        limited(transaction.rollback()).await?;
        Ok(warnings)
    }

    /// Creates the role, or sets its password again.
    pub async fn create_role(&mut self, reader: &Reader) -> Result<(), String> {
        let mut transaction = limited(begin(&mut self.session.client, &reader.name)).await?;
        limited(create_or_update(&mut transaction, reader)).await?;
        limited(transaction.commit()).await
    }

    /// The SQL that removes a role and its privileges in this database. Fails unless it is still a dedicated reader,
    /// because that SQL would also drop what it owns.
    pub async fn removal_of(&mut self, role: &str) -> Result<String, String> {
        drop(limited(begin(&mut self.session.client, role)).await?);
        let query = "SELECT WHERE pg_catalog.pg_has_role($1::pg_catalog.name, 'USAGE')";
        let is_member = self.returns_rows(query, role).await?;
        let role = quote_identifier(role);
        let grant = (!is_member).then(|| format!("GRANT {role} TO CURRENT_USER;\n"));
        Ok(format!(
            "{}DROP OWNED BY {role};\nDROP ROLE {role};\n",
            grant.unwrap_or_default()
        ))
    }

    /// Runs each statement in a transaction of its own, as psql does, and stops at the first error.
    pub async fn run(
        &self,
        script: &str,
        mut report: impl FnMut(Progress<'_>),
    ) -> Result<(), String> {
        let statements = statements(script);
        let (mut done, total) = (
            0,
            statements
                .iter()
                .filter(|it| it.contains(LOCK_CALL))
                .count(),
        );
        for text in statements {
            self.run_with_retries(text, &mut report).await?;
            if text.contains(LOCK_CALL) {
                done += 1;
                report(Progress::Steps { done, total });
            }
        }
        Ok(())
    }

    async fn run_with_retries(
        &self,
        statement: &str,
        report: &mut impl FnMut(Progress<'_>),
    ) -> Result<(), String> {
        let (started, mut is_first) = (Instant::now(), true);
        loop {
            let result = timeout(
                ATTEMPT_TIMEOUT,
                self.session.client.batch_execute(statement),
            )
            .await;
            let Err(error) = result
                .map_err(|_| format!("the database did not respond within {ATTEMPT_TIMEOUT:?}"))?
            else {
                return Ok(());
            };
            let cause = describe(&error);
            if error.code() != Some(&SqlState::LOCK_NOT_AVAILABLE) {
                return Err(format!("{cause}, in:\n{statement:.500}"));
            }
            if started.elapsed() >= LOCK_RETRY_LIMIT {
                return Err(format!("{cause}; wait for that transaction, or end it"));
            }
            if std::mem::take(&mut is_first) {
                report(Progress::Blocked(&cause));
            }
            sleep(LOCK_PAUSE).await;
        }
    }
}
