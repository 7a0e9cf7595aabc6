//! `gcache database-role`, and what its role may do.

use std::path::Path;
use std::process::Command;

use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Ended, Start};

#[tokio::test]
async fn the_role_reads_existing_and_future_tables_and_writes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let postgres = Postgres::start(folder.path(), &[], None);
    postgres.sql("CREATE TABLE old (a int); INSERT INTO old VALUES (7)");
    let env = [
        ("GCACHE_READER", "reader"),
        ("GCACHE_READER_PASSWORD", "a-secret"),
    ];
    let start = Start::new("role", folder.path()).env(&env);
    // On the second run, the role already exists.
    for _ in 0..2 {
        let ended = start
            .gcache(&["database-role", "--origin", postgres.url()])
            .ended()
            .await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    postgres.sql("CREATE TABLE new (a int); INSERT INTO new VALUES (8)");
    let url = postgres.url_of("reader", "a-secret", "postgres");
    let as_reader = |sql: &str| {
        let asked = Command::new("psql")
            .args([&url, "-AtX", "-c", sql])
            .output();
        let asked = asked.expect("psql is installed");
        String::from_utf8([asked.stdout, asked.stderr].concat()).expect("it is UTF-8")
    };
    let both = as_reader("SELECT a FROM old UNION SELECT a FROM new ORDER BY 1");
    assert_eq!(both, "7\n8\n");
    let refused = as_reader("SET TRANSACTION READ WRITE; INSERT INTO old VALUES (9)");
    assert!(refused.contains("permission denied"), "{refused}");

    let start = Start::new("role", folder.path());
    let ended = start
        .gcache(&["database-role", "--origin", postgres.url()])
        .ended()
        .await;
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(
        ended.stderr.contains("GCACHE_READER is not set"),
        "{ended:?}"
    );
}

/// Runs the command for `role`, with the password `a-secret`.
async fn database_role(folder: &Path, url: &str, role: &str, schemas: &str) -> Ended {
    let env = [
        ("GCACHE_READER", role),
        ("GCACHE_READER_PASSWORD", "a-secret"),
    ];
    let start = Start::new("role", folder).env(&env);
    let args = ["database-role", "--origin", url, "--schema", schemas];
    start.gcache(&args).ended().await
}

const APPLICATION_ROLES: &str = "
    CREATE TABLE t (a int); CREATE SEQUENCE s;
    CREATE ROLE app LOGIN PASSWORD 'old'; GRANT SELECT, DELETE ON t TO app;
    CREATE ROLE by_column; GRANT UPDATE (a) ON t TO by_column;
    CREATE ROLE by_sequence; GRANT USAGE ON s TO by_sequence;
    CREATE ROLE by_default; ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO by_default;
    CREATE ROLE by_schema; GRANT CREATE ON SCHEMA public TO by_schema;
    CREATE ROLE by_member NOINHERIT IN ROLE app;
    CREATE ROLE by_predefined IN ROLE pg_write_all_data;
    CREATE ROLE by_function; CREATE FUNCTION f() RETURNS int SECURITY DEFINER RETURN 1;
    GRANT EXECUTE ON FUNCTION f TO by_function;
    CREATE ROLE owner; CREATE VIEW v AS SELECT 1; ALTER VIEW v OWNER TO owner;
    CREATE ROLE admin LOGIN CREATEROLE PASSWORD 'old'; CREATE ROLE root SUPERUSER;
    CREATE ROLE elsewhere; CREATE ROLE by_public; CREATE ROLE standby REPLICATION";

#[tokio::test]
async fn a_role_that_something_else_uses_is_refused_and_left_unchanged() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let postgres = Postgres::start(folder.path(), &[], None);
    postgres.sql(APPLICATION_ROLES);
    postgres.sql("CREATE DATABASE other");
    let other = postgres.url_of("postgres", "gcache", "other");
    let grant = "CREATE TABLE t (a int); GRANT INSERT ON t TO elsewhere, PUBLIC";
    let granted = Command::new("psql")
        .args([&other, "-Xq", "-c", grant])
        .status();
    assert!(granted.expect("psql is installed").success());
    let state = "SELECT r::text FROM pg_authid r UNION ALL SELECT s::text FROM pg_db_role_setting s \
        UNION ALL SELECT relacl::text FROM pg_class WHERE relname = 't' ORDER BY 1";
    let before = postgres.sql(state);

    let (url, admin) = (postgres.url(), postgres.url_of("admin", "old", "postgres"));
    let too_long = "a".repeat(64);
    for (url, role, cause) in [
        (url, "app", "has the DELETE privilege on public.t"),
        (url, "by_column", "UPDATE privilege on public.t (a)"),
        (url, "by_sequence", "USAGE privilege on public.s"),
        (url, "by_default", "INSERT privilege on future tables"),
        (url, "by_schema", "CREATE privilege on schema public"),
        (url, "by_member", "is a member of app, which has the DELETE"),
        (url, "by_predefined", "is a member of pg_write_all_data"),
        (url, "by_function", "can execute public.f()"),
        (url, "owner", "owns view public.v"),
        (url, "admin", "has CREATEROLE"),
        (url, "root", "is a superuser"),
        (url, "standby", "has REPLICATION"),
        (url, "elsewhere", "has privileges in database other"),
        (&other, "by_public", "on public.t through PUBLIC"),
        (&admin, "admin", "that this session is connected as"),
        (url, &too_long, "1 to 63 bytes"),
        (url, "read\ter", "no control characters"),
    ] {
        let ended = database_role(folder.path(), url, role, "public").await;
        assert_eq!(ended.code, Some(1), "{role}: {ended:?}");
        assert!(ended.stderr.contains(cause), "{role}: {ended:?}");
    }
    let ended = database_role(folder.path(), url, "reader", "public,nowhere").await;
    assert!(ended.stderr.contains("\"nowhere\" does not"), "{ended:?}");
    assert_eq!(postgres.sql(state), before);

    // A role that the command created is still updated when it has such privileges.
    for url in [url, &other, &other] {
        let ended = database_role(folder.path(), url, "reader", "public").await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
        let is_warned = ended.stdout.contains("can write to public.t through");
        assert_eq!(is_warned, url == other, "{ended:?}");
    }
    // `gcache changes sql` grants this, and every deployment runs the command again.
    postgres.sql("ALTER ROLE reader REPLICATION");
    // A new version of the table's catalog row would reset the groups that follow it.
    let state = "SELECT rolreplication, c.xmin FROM pg_roles, pg_class c WHERE rolname = 'reader' AND relname = 't'";
    let before = postgres.sql(state);
    let ended = database_role(folder.path(), url, "reader", "public").await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(postgres.sql(state), before);
}

/// `master` is like the master user of RDS, but without CREATEDB. `earlier` is a role as the last release created it.
const MANAGED_DATABASE: &str = r#"
    CREATE ROLE master LOGIN CREATEROLE PASSWORD 'old'; ALTER DATABASE postgres OWNER TO master;
    CREATE ROLE guest LOGIN CREATEROLE PASSWORD 'old'; GRANT CONNECT ON DATABASE postgres TO guest;
    REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
    DROP EXTENSION IF EXISTS pg_stat_statements;
    CREATE SCHEMA lent; GRANT ALL ON SCHEMA lent TO master;
    CREATE TABLE others (a int); CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
    SET ROLE master;
    CREATE TABLE tenants (a int); ALTER TABLE tenants ENABLE ROW LEVEL SECURITY;
    CREATE SCHEMA "s$$'"; CREATE TABLE "s$$'"."t$$""" (a int); CREATE TABLE lent.t (a int);
    CREATE ROLE earlier LOGIN PASSWORD 'old'; ALTER ROLE earlier SET default_transaction_read_only = on;
    GRANT SELECT ON tenants TO earlier; ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO earlier"#;

#[tokio::test]
async fn an_owner_without_superuser_gets_a_working_role_and_a_true_report() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut postgres = Postgres::start(folder.path(), &["log_statement=ddl"], None);
    postgres.sql(MANAGED_DATABASE);
    let master = postgres.url_of("master", "old", "postgres");
    for role in ["earlier", "reader", "reader", "a$$b", "it's \"me\" \\ %I"] {
        let ended = database_role(folder.path(), &master, role, "public,s$$',lent").await;
        assert_eq!(ended.code, Some(0), "{role}: {ended:?}");
        for text in [
            "read-only access to 2 of the 4 tables",
            "no access to lent.t, public.others:",
            "warning: row-level security applies to public.tenants:",
            "citext keys need: GRANT USAGE ON SCHEMA extensions",
        ] {
            assert!(ended.stdout.contains(text), "{role}: {text}: {ended:?}");
        }
        let read = Command::new("psql")
            .args(["-XAt", "-h", "127.0.0.1", "-p", postgres.port(), "-U", role])
            .args(["-c", r#"SELECT count(*) FROM "s$$'"."t$$""""#, "postgres"])
            .env("PGPASSWORD", "a-secret")
            .output()
            .expect("psql is installed");
        assert_eq!(read.stdout, b"0\n", "{role}: {read:?}");
        assert!(!ended.stdout.contains("test login"), "{role}: {ended:?}");
    }
    let log = postgres.log();
    assert!(log.contains("SCRAM-SHA-256$") && !log.contains("a-secret"));

    // Neither a user mapping nor an event trigger that relies on the search path prevents an update.
    postgres.sql(
        "CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER remote FOREIGN DATA WRAPPER wrapper;
         CREATE USER MAPPING FOR reader SERVER remote;
         CREATE FUNCTION audit() RETURNS void LANGUAGE sql AS '';
         CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM audit(); END';
         CREATE EVENT TRIGGER audited ON ddl_command_end EXECUTE FUNCTION on_ddl()",
    );
    let ended = database_role(folder.path(), &master, "reader", "public").await;
    assert_eq!(ended.code, Some(0), "{ended:?}");

    postgres.sql("ALTER ROLE reader VALID UNTIL '2000-01-01'");
    let ended = database_role(folder.path(), &master, "reader", "public").await;
    let warning = "warning: a test login as the role failed";
    assert!(ended.stdout.contains(warning), "{ended:?}");

    let guest = postgres.url_of("guest", "old", "postgres");
    let ended = database_role(folder.path(), &guest, "locked_out", "public").await;
    let remedy = r#"GRANT CONNECT ON DATABASE "postgres" TO "locked_out""#;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.stderr.contains(remedy), "{ended:?}");

    postgres.stop();
    let ended = database_role(folder.path(), &master, "reader", "public").await;
    let address = format!("127.0.0.1 port {}", postgres.port());
    for text in [address.as_str(), "refused"] {
        assert!(ended.stderr.contains(text), "{ended:?}");
    }
}

#[tokio::test]
async fn an_owner_can_grant_more_tables_to_a_role_with_replication() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let postgres = Postgres::start(folder.path(), &[], None);
    postgres.sql(
        "CREATE ROLE owner LOGIN CREATEROLE PASSWORD 'o'; CREATE SCHEMA shop AUTHORIZATION owner",
    );
    let url = postgres.url_of("owner", "o", "postgres");
    assert_eq!(
        database_role(folder.path(), &url, "reader", "shop")
            .await
            .code,
        Some(0)
    );
    postgres.sql("ALTER ROLE reader REPLICATION; CREATE TABLE shop.t (a int); ALTER TABLE shop.t OWNER TO owner");
    let ended = database_role(folder.path(), &url, "reader", "shop").await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(
        postgres.sql("SELECT has_table_privilege('reader', 'shop.t', 'SELECT')"),
        "t"
    );

    postgres.sql("ALTER ROLE reader PASSWORD 'another'");
    let ended = database_role(folder.path(), &url, "reader", "shop").await;
    let is_refused =
        ended.code == Some(1) && ended.stderr.contains("run this command as a superuser");
    let needs_superuser =
        postgres.sql("SELECT current_setting('server_version_num')::int < 160000") == "t";
    assert!(
        if needs_superuser {
            is_refused
        } else {
            ended.code == Some(0)
        },
        "{ended:?}"
    );
}
