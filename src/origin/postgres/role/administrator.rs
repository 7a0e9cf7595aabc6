//! The session in which `gcache setup` changes the database.

use std::time::Duration;

use postgres_types::Type;
use tokio::time::{sleep, timeout};
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::login::connect;
use super::{
    ApplyError, Reader, STATEMENTS_TIMEOUT, begin, check_name, create_or_update, grants,
    login_config, role_statements,
};
use crate::config;
use crate::origin::postgres::pool::dial::connector::Connected;
use crate::origin::postgres::url;
use crate::sql_lexer::{Token, tokenize};
use crate::sql_names::quote_identifier;

/// How often a statement is tried on a busy table, and the pause in which the application's queries proceed.
const LOCK_ATTEMPTS: u32 = 5;
const LOCK_PAUSE: Duration = Duration::from_secs(1);

/// The roles that can log in and read all the tables in `$1`. Superusers count only as owners.
const READERS: &str = "SELECT rolname::text FROM pg_catalog.pg_roles r WHERE rolcanlogin AND NOT EXISTS ( \
    SELECT FROM pg_catalog.pg_class c WHERE c.oid = ANY ($1) AND NOT pg_catalog.has_table_privilege(r.oid, c.oid, 'SELECT')) \
    AND (NOT rolsuper OR EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid = ANY ($1) AND relowner = r.oid)) ORDER BY 1";

/// A writable session on the primary. Errors are messages without credentials.
pub(crate) struct Administrator {
    session: Connected,
    url: config::PostgresUrl,
    pub(crate) database: String,
}

async fn limited<T>(
    request: impl Future<Output = Result<T, impl Into<ApplyError>>>,
) -> Result<T, String> {
    let result = timeout(STATEMENTS_TIMEOUT, request).await;
    let result = result
        .map_err(|_| format!("the database did not respond within {STATEMENTS_TIMEOUT:?}"))?;
    result.map_err(|error| error.into().to_string())
}

/// The statements of a script, each with its tokens.
fn statements(script: &str) -> Vec<(&str, Vec<Token<'_>>)> {
    let tokens = tokenize(script);
    let statements = tokens.split(|it| it.is(";"));
    statements
        .filter_map(|it| Some((&script[it.first()?.start..it.last()?.end()], it.to_vec())))
        .collect()
}

impl Administrator {
    pub(crate) async fn connect(
        url: &config::PostgresUrl,
        section: &config::OriginConfig,
    ) -> Result<Self, String> {
        let (address, tls, config) = login_config(url, section)?;
        let session = connect(&config, &address.endpoints, &tls).await?;
        let row = limited(
            session
                .client
                .query_one("SELECT pg_catalog.current_database()::text", &[]),
        )
        .await?;
        Ok(Self {
            session,
            url: url.clone(),
            database: row.get(0),
        })
    }

    pub(crate) async fn close(self) {
        self.session.close().await;
    }

    /// The URL with which `reader` reaches this database.
    pub(crate) fn url_of(&self, reader: &Reader) -> Result<String, String> {
        url::with_login(
            self.url.expose(),
            &self.database,
            (&reader.name, &reader.password),
        )
    }

    /// The credentials in a URL that [`url_of`](Self::url_of) has returned for the same servers and database.
    pub(crate) fn reader_in(&self, text: &str) -> Result<Reader, String> {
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
            [address, url::resolve(&self.url_of(&reader)?)?].map(|it| it.describe());
        if stored == own {
            Ok(reader)
        } else {
            Err(format!("it is for {stored}, and not for {own}"))
        }
    }

    pub(crate) async fn has_role(&self, name: &str) -> Result<bool, String> {
        check_name("role", name)?;
        let query = "SELECT FROM pg_catalog.pg_roles WHERE rolname::text = $1";
        Ok(!limited(
            self.session
                .client
                .query_typed(query, &[(&name, Type::TEXT)]),
        )
        .await?
        .is_empty())
    }

    /// The names of the roles that may be an application's, because they can read all these tables.
    pub(crate) async fn readers_of(&self, tables: &[u32]) -> Result<Vec<String>, String> {
        let rows = limited(
            self.session
                .client
                .query_typed(READERS, &[(&tables, Type::OID_ARRAY)]),
        )
        .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// The SQL of [`provision_reader`](super::provision_reader), without the password. To check the session's
    /// privileges, it creates the role and runs the role's statements of `script`, in a transaction that it rolls back.
    pub(crate) async fn preview(
        &mut self,
        reader: &Reader,
        schemas: &[String],
        script: &str,
    ) -> Result<Vec<String>, String> {
        let (verb, database) = (
            if self.has_role(&reader.name).await? {
                "ALTER"
            } else {
                "CREATE"
            },
            &self.database,
        );
        let client = &mut self.session.client;
        limited(async {
            let mut transaction = begin(client, &reader.name).await?;
            create_or_update(&mut transaction, reader).await?;
            for (text, tokens) in statements(script) {
                if tokens[0].is("grant") || tokens.get(1).is_some_and(|it| it.is("role")) {
                    transaction.batch_execute(text).await?;
                }
            }
            let mut all = role_statements(verb, &reader.name, "...").to_vec();
            all.extend(grants(&transaction, &reader.name, database, schemas).await?);
            transaction.rollback().await?;
            Ok::<_, ApplyError>(all)
        })
        .await
    }

    /// The SQL that removes a role and its privileges in this database. Fails unless it is still a dedicated reader,
    /// because that SQL would also drop what it owns.
    pub(crate) async fn removal_of(&mut self, role: &str) -> Result<String, String> {
        drop(limited(begin(&mut self.session.client, role)).await?);
        let query = "SELECT WHERE pg_catalog.pg_has_role($1::name, 'USAGE')";
        let rows = limited(
            self.session
                .client
                .query_typed(query, &[(&role, Type::TEXT)]),
        )
        .await?;
        let role = quote_identifier(role);
        let grant = rows
            .is_empty()
            .then(|| format!("GRANT {role} TO CURRENT_USER;\n"));
        Ok(format!(
            "{}DROP OWNED BY {role};\nDROP ROLE {role};\n",
            grant.unwrap_or_default()
        ))
    }

    /// Runs each statement in a transaction of its own, as psql does, and stops at the first error.
    pub(crate) async fn run(&self, script: &str) -> Result<(), String> {
        for (text, _) in statements(script) {
            limited(self.run_unlocked(text))
                .await
                .map_err(|cause| format!("{cause}, in:\n{text}"))?;
        }
        Ok(())
    }

    async fn run_unlocked(&self, statement: &str) -> Result<(), Error> {
        for _ in 1..LOCK_ATTEMPTS {
            match self.session.client.batch_execute(statement).await {
                Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                    sleep(LOCK_PAUSE).await
                }
                result => return result,
            }
        }
        self.session.client.batch_execute(statement).await
    }
}
