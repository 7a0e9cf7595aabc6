//! Creates or updates the nodes' read-only role, and verifies its privileges.

mod administrator;
mod login;
pub mod password;

use std::time::Duration;

use postgres_protocol::password::scram_sha_256;
use postgres_types::Type;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error, Transaction};

use self::administrator::limited;
use self::login::{connect, connect_for, describe};
use crate::pool::catalog_path::CATALOG_PATH;
use crate::pool::dial::connector::Connector;
use crate::pool::dial::dedicated::Purpose;
use crate::url;
use gcache_runtime::config;
use gcache_types::sql_names::{TableName, quote_identifier};

pub use self::administrator::{Administrator, Progress};
pub use crate::url::search_path::{search_path_in, with_search_path};
pub use crate::url::with_password;

/// The total timeout for all statements.
const STATEMENTS_TIMEOUT: Duration = Duration::from_secs(30);

/// PostgreSQL truncates longer names, which could then name another role.
const MAX_NAME_BYTES: usize = 63;

const CONFLICT: &str = include_str!("role/conflict.sql");
const WARNINGS: &str = include_str!("role/warnings.sql");

/// The credentials of the read-only role.
#[derive(Clone)]
pub struct Reader {
    /// The role name, at most 63 bytes.
    pub name: String,
    /// The password. Only its SCRAM digest is sent to the server.
    pub password: String,
}

/// The role's effective privileges after the grants.
#[derive(Debug)]
pub struct ReaderAccess {
    /// The number of tables and views in the schemas.
    pub tables: usize,
    /// The tables and views that the role cannot read.
    pub unreadable: Vec<String>,
    /// Messages for the operator about the role's access.
    pub warnings: Vec<String>,
}

/// Creates the role or resets its password, and grants it SELECT on the tables of `schemas`. Connects with the
/// credentials in `url` and `section`.
///
/// Tables that the same owner creates later are readable at once; tables of other owners require another call. Returns
/// the role's effective privileges.
///
/// # Errors
/// The cause, without secrets. An existing role that owns objects or can write is refused and left unchanged.
pub async fn provision_reader(
    url: &config::PostgresUrl,
    section: &config::OriginConfig,
    reader: &Reader,
    schemas: &[String],
) -> Result<ReaderAccess, String> {
    check_name("role", &reader.name)?;
    for schema in schemas {
        check_name("schema", schema)?;
    }
    let (address, tls, mut config) = login_config(url, section)?;
    let mut session = connect(&config, &address.endpoints, &tls).await?;
    let changes = apply(&mut session.client, reader, schemas);
    let result = timeout(STATEMENTS_TIMEOUT, changes).await.map_err(|_| {
        format!(
            "the database did not finish within {STATEMENTS_TIMEOUT:?}, so the outcome is unknown; \
             check for transactions that hold locks, and run the command again"
        )
    })?;
    session.close().await;
    let ApplyOutput {
        database,
        mut access,
        is_password_set,
    } = result.map_err(|error| error.to_string())?;

    // Only a login tests pg_hba.conf, VALID UNTIL and CONNECTION LIMIT. A failure is just a warning, because the server
    // may accept the nodes but not this host.
    config.user(&reader.name).password(&reader.password);
    config.dbname(&database);
    match connect(&config, &address.endpoints, &tls).await {
        Ok(session) => session.close().await,
        Err(cause) if !is_password_set => {
            return Err(format!(
                "the grants are made, but only a superuser or the role itself can change the password of a role with \
                 REPLICATION, and a login with the given password failed ({cause}); run this command as a superuser"
            ));
        }
        Err(cause) => {
            let warning = format!("a test login as the role failed: {cause}");
            access.warnings.push(warning);
        }
    }
    Ok(access)
}

/// Applies the credentials in `section` to `url`.
fn login_config(
    url: &config::PostgresUrl,
    section: &config::OriginConfig,
) -> Result<(url::Address, Connector, Config), String> {
    let address = url::resolve(url.expose())?;
    let tls = Connector::new(&address).map_err(|error| error.to_string())?;
    let mut config = address.config.clone();
    if let Some(user) = &section.user {
        config.user(user);
    }
    if let Some(password) = &section.password {
        config.password(password.expose());
    }
    Ok((address, tls, config))
}

fn check_name(kind: &str, name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        return Err(format!(
            "a {kind} name must have 1 to {MAX_NAME_BYTES} bytes and no control characters"
        ));
    }
    Ok(())
}

struct ApplyOutput {
    database: String,
    access: ReaderAccess,
    is_password_set: bool,
}

#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error("{}", describe(.0))]
    Database(#[from] Error),
    #[error("nothing was changed, because the role {0}")]
    Conflict(String),
    #[error(
        "the role is set up but cannot connect; the owner of the database must run: GRANT CONNECT ON DATABASE {} TO {}",
        quote_identifier(.database),
        quote_identifier(.role)
    )]
    NoConnect { database: String, role: String },
}

/// Begins a transaction, and fails if `role` exists and is not a dedicated reader.
async fn begin<'c>(client: &'c mut Client, role: &str) -> Result<Transaction<'c>, ApplyError> {
    let transaction = client.transaction().await?;
    // Compiling these catalog queries takes longer than running them.
    transaction
        .batch_execute(&format!("{CATALOG_PATH}; SET LOCAL jit = off"))
        .await?;
    if let Some(conflict) = select(&transaction, CONFLICT, role).await?.pop() {
        return Err(ApplyError::Conflict(conflict));
    }
    Ok(transaction)
}

/// Makes all changes in one transaction.
async fn apply(
    client: &mut Client,
    reader: &Reader,
    schemas: &[String],
) -> Result<ApplyOutput, ApplyError> {
    let role = reader.name.as_str();
    let mut transaction = begin(client, role).await?;
    let is_password_set = create_or_update(&mut transaction, reader).await?;
    let database = transaction
        .query_one("SELECT current_database()::text", &[])
        .await?
        .get::<_, String>(0);
    let statements = grants(&transaction, role, &database, schemas)
        .await?
        .join(";\n");
    // Event triggers on the grants inherit the search path. The names in the grants are qualified.
    let statements = format!("SET LOCAL search_path TO DEFAULT;\n{statements};\n{CATALOG_PATH}");
    transaction.batch_execute(&statements).await?;
    let access = inspect(&transaction, role, schemas).await?;
    const CAN_CONNECT: &str =
        "SELECT '' WHERE has_database_privilege($1::name, current_database(), 'CONNECT')";
    let can_connect = !select(&transaction, CAN_CONNECT, role).await?.is_empty();
    // Commit even without CONNECT, which can be granted only to a role that exists.
    transaction.commit().await?;
    if !can_connect {
        let role = role.to_owned();
        return Err(ApplyError::NoConnect { database, role });
    }
    Ok(ApplyOutput {
        database,
        access,
        is_password_set,
    })
}

/// Runs a query that takes a role's name and returns one text column.
async fn select(
    transaction: &Transaction<'_>,
    query: &str,
    role: &str,
) -> Result<Vec<String>, Error> {
    let rows = transaction
        .query_typed(query, &[(&role, Type::TEXT)])
        .await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// `digest` has only base64, digits and separators, so there is nothing to escape.
fn role_statements(verb: &str, role: &str, digest: &str) -> [String; 2] {
    let role = quote_identifier(role);
    // NOCREATEDB is omitted: since PostgreSQL 16, only a role that has an attribute may set or clear it.
    [
        format!("{verb} ROLE {role} LOGIN PASSWORD '{digest}'"),
        format!("ALTER ROLE {role} SET default_transaction_read_only = on"),
    ]
}

/// Returns whether the password was set. Before PostgreSQL 16, only a superuser may alter a role with REPLICATION, and
/// that must not prevent the grants.
async fn create_or_update(
    transaction: &mut Transaction<'_>,
    reader: &Reader,
) -> Result<bool, Error> {
    const REPLICATES: &str = "SELECT rolreplication::text FROM pg_roles WHERE rolname::text = $1";
    let replicates = select(transaction, REPLICATES, &reader.name).await?.pop();
    let verb = if replicates.is_none() {
        "CREATE"
    } else {
        "ALTER"
    };
    let digest = scram_sha_256(reader.password.as_bytes());
    let statements = role_statements(verb, &reader.name, &digest).join(";\n");
    let savepoint = transaction.transaction().await?;
    match savepoint.batch_execute(&statements).await {
        Ok(()) => savepoint.commit().await.map(|()| true),
        Err(error)
            if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
                && replicates.as_deref() == Some("true") =>
        {
            savepoint.rollback().await.map(|()| false)
        }
        Err(error) => Err(error),
    }
}

/// The tables and views in the schemas `$1`.
const TABLES: &str = "FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname::text = ANY($1)";

/// The statements that grant the privileges that the session is allowed to grant. PostgreSQL only warns about a
/// database or schema grant that is not allowed.
async fn grants(
    transaction: &Transaction<'_>,
    role: &str,
    database: &str,
    schemas: &[String],
) -> Result<Vec<String>, Error> {
    let (role, database) = (quote_identifier(role), quote_identifier(database));
    let mut statements = vec![format!("GRANT CONNECT ON DATABASE {database} TO {role}")];
    for schema in schemas {
        let schema = quote_identifier(schema);
        statements.push(format!("GRANT USAGE ON SCHEMA {schema} TO {role}"));
        statements.push(format!(
            "ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT SELECT ON TABLES TO {role}"
        ));
    }
    // ON ALL TABLES would fail as a whole on one table of another owner. A repeated grant would rewrite the table's
    // catalog row, which resets the groups that follow it.
    let grantable = format!(
        "SELECT c.oid::regclass::text {TABLES} AND has_table_privilege(c.oid, 'SELECT WITH GRANT OPTION') \
         AND NOT EXISTS (SELECT FROM aclexplode(c.relacl) \
         WHERE grantee = $2::text::regrole AND privilege_type = 'SELECT')"
    );
    for row in transaction.query(&grantable, &[&schemas, &role]).await? {
        let table: &str = row.get(0);
        statements.push(format!("GRANT SELECT ON {table} TO {role}"));
    }
    Ok(statements)
}

async fn inspect(
    transaction: &Transaction<'_>,
    role: &str,
    schemas: &[String],
) -> Result<ReaderAccess, Error> {
    let query = format!(
        "SELECT c.oid::regclass::text, has_table_privilege($2::name, c.oid, 'SELECT') \
         AND has_schema_privilege($2::name, n.oid, 'USAGE') {TABLES} ORDER BY 1"
    );
    let rows = transaction.query(&query, &[&schemas, &role]).await?;
    let unreadable = rows.iter().filter(|row| !row.get::<_, bool>(1));
    Ok(ReaderAccess {
        tables: rows.len(),
        unreadable: unreadable.map(|row| row.get(0)).collect(),
        warnings: select(transaction, WARNINGS, role).await?,
    })
}

/// Logs in, reads `table`, compares the searched schemas with `schemas`, and opens a replication connection.
///
/// # Errors
/// The first failure, with its remedy and without credentials.
pub async fn verify_reader(
    text: &str,
    table: &TableName,
    schemas: &[String],
) -> Result<(), String> {
    let address = url::resolve(text)?;
    let tls = Connector::new(&address).map_err(|error| error.to_string())?;
    let session = connect(&address.config, &address.endpoints, &tls).await.map_err(|cause| {
        format!("gcache's role cannot log in: {cause}; allow its password from this host, in pg_hba.conf or the provider's settings")
    })?;
    let path = address
        .search_path
        .as_ref()
        .map(|it| format!("SET search_path = {it};"));
    // The short lock timeout keeps a read of several partitions out of deadlocks.
    let read = format!(
        "{} SET lock_timeout = 750; SELECT FROM {} LIMIT 1",
        path.unwrap_or_default(),
        table.sql()
    );
    let rows = limited(async {
        session.client.batch_execute(&read).await?;
        session
            .client
            .query_typed(
                "SELECT pg_catalog.unnest(pg_catalog.current_schemas(false))",
                &[],
            )
            .await
    })
    .await;
    session.close().await;
    let rows = rows.map_err(|cause| format!("gcache's role cannot read {table}: {cause}"))?;
    let searched: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    if searched != schemas {
        return Err(format!(
            "gcache's role searches the schemas {searched:?}, but the application {schemas:?}; add the application's \
             search_path to --origin, as in ?search_path=a,b"
        ));
    }
    let session = connect_for(Purpose::Replication, &address.config, &address.endpoints, &tls).await.map_err(|cause| {
        format!(
            "gcache's role cannot open a replication connection: {cause}; it needs the replication privilege, a free \
             WAL sender, and a direct connection"
        )
    })?;
    session.close().await;
    Ok(())
}
