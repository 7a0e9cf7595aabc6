//! Makes the role that nodes read the database as: it may select from the tables of some schemas, and nothing else.

use std::time::Duration;

use postgres_protocol::password::scram_sha_256;
use tokio::time::timeout;

use super::pool::tls;
use super::url::{self, Place};
use crate::config;

/// For the log-in and all statements.
const PATIENCE: Duration = Duration::from_secs(30);

/// A role by its name, and what it logs in with.
#[derive(Clone)]
pub struct Reader {
    /// At most 63 bytes.
    pub name: String,
    /// It goes to the server as a digest only.
    pub password: String,
}

/// Makes the role, or gives it its password and rights anew, as `section` says who we are.
///
/// Tables that the same owner makes later are readable at once; those of other owners once this is done again. Returns the
/// tables that we may not grant, because they are others'.
///
/// # Errors
/// Why not, in words without a secret.
pub async fn make_reader(
    url: &config::PostgresUrl,
    section: &config::Origin,
    reader: &Reader,
    schemas: &[String],
) -> Result<Vec<String>, String> {
    let mut address = url::parse(url.expose()).map_err(|error| error.to_string())?;
    let config = &mut address.config;
    for Place { host, port, .. } in &address.places {
        match host {
            tokio_postgres::config::Host::Tcp(name) => config.host(name),
            tokio_postgres::config::Host::Unix(path) => config.host_path(path),
        };
        config.port(*port);
    }
    if let Some(user) = &section.user {
        config.user(user);
    }
    if let Some(password) = &section.password {
        config.password(password.expose());
    }
    let tls = tls::connector(&address.tls).map_err(|error| error.to_string())?;
    let made = async {
        let (client, connection) = config.connect(tls).await?;
        let connection = tokio::spawn(connection);
        let done = async {
            client.batch_execute(&statements(reader, schemas)).await?;
            let hidden = client.query(HIDDEN, &[&reader.name, &schemas]).await?;
            Ok(hidden.iter().map(|row| row.get(0)).collect())
        };
        let done: Result<_, tokio_postgres::Error> = done.await;
        drop(client);
        let _ended = connection.await;
        done
    };
    match timeout(PATIENCE, made).await {
        Ok(Ok(hidden)) => Ok(hidden),
        Ok(Err(error)) => Err(match error.as_db_error() {
            Some(said) => said.message().to_owned(),
            None => error.to_string(),
        }),
        Err(_) => Err(format!("the database did not respond within {PATIENCE:?}")),
    }
}

/// The tables that a role cannot read.
const HIDDEN: &str = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f') \
    AND (SELECT nspname::text FROM pg_namespace WHERE oid = relnamespace) = ANY($2) AND NOT has_table_privilege($1, oid, 'SELECT') ORDER BY 1";

/// All in one transaction, as the server runs what comes in one message.
fn statements(reader: &Reader, schemas: &[String]) -> String {
    let (role, text) = (identifier(&reader.name), literal(&reader.name));
    let digest = literal(&scram_sha_256(reader.password.as_bytes()));
    let mut all = format!(
        "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {text}) THEN CREATE ROLE {role}; END IF; END $$;\n\
         ALTER ROLE {role} LOGIN NOCREATEDB NOCREATEROLE PASSWORD {digest};\n\
         ALTER ROLE {role} SET default_transaction_read_only = on;\n"
    );
    for schema in schemas {
        let schema = identifier(schema);
        let name = literal(&schema);
        all.push_str(&format!(
            "GRANT USAGE ON SCHEMA {schema} TO {role};\n\
             DO $$ DECLARE each regclass; BEGIN \
             FOR each IN SELECT oid FROM pg_class WHERE relnamespace = {name}::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'f') LOOP \
             BEGIN EXECUTE format('GRANT SELECT ON %s TO %I', each, {text}); \
             EXCEPTION WHEN insufficient_privilege THEN NULL; END; END LOOP; END $$;\n\
             ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT SELECT ON TABLES TO {role};\n"
        ));
    }
    all
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Whatever `standard_conforming_strings` is.
fn literal(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('\'', "''");
    format!("E'{text}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_and_the_password_is_not_there() {
        let reader = Reader {
            name: "it's \"me\"".into(),
            password: "secret".into(),
        };
        let all = statements(&reader, &["public".into()]);
        assert!(all.contains("rolname = E'it''s \"me\"'"), "{all}");
        assert!(all.contains("TO \"it's \"\"me\"\"\";"), "{all}");
        assert!(
            all.contains("SCRAM-SHA-256$") && !all.contains("secret"),
            "{all}"
        );
    }
}
