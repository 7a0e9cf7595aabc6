//! Generated groups do not serve credentials unless the user asks for them.

use serde_json::json;

use super::{assert_contains_all, groups_in, init, value};
use crate::harness::dev::Dev;
use crate::harness::fronted::server;

/// A table, and one of its columns that holds credentials.
const CREDENTIALS: [(&str, &str); 12] = [
    ("api_keys", "key"),
    ("user_second_factors", "data"),
    ("invites", "invite_key"),
    ("organizations", "hmac_key"),
    ("users", "pass_crypt"),
    ("ci_variables", "value"),
    ("pages_domains", "encrypted_key"),
    ("one_time_passwords", "code"),
    ("sessions", "session_id"),
    ("session_activations", "session_id"),
    ("flow_state", "auth_code"),
    ("oauth_client_states", "code_verifier"),
];

const HARMLESS: [(&str, &str); 3] = [
    ("features", "key"),
    ("events", "state_key"),
    ("accounts", "public_key"),
];

fn serves(file: &str, (table, column): (&str, &str)) -> bool {
    groups_in(file).get(table).is_some_and(|group| {
        let columns = group.get("columns").and_then(|list| list.as_array());
        columns.is_none_or(|list| list.iter().any(|name| name.as_str() == Some(column)))
    })
}

#[tokio::test]
async fn credentials_are_served_only_for_a_named_table_or_with_include_secrets() {
    let tables = CREDENTIALS.iter().chain(&HARMLESS);
    let tables = tables
        .map(|(table, column)| format!("create table {table} (id int primary key, {column} text)"));
    let sql = tables.collect::<Vec<_>>().join(";") + "; alter table pages_domains add key text";
    let (folder, postgres) = server(&sql, &[], None);
    let generate = async |flags: &[&str]| {
        init(
            folder.path(),
            postgres.url(),
            &[flags, &["--no-follow"]].concat(),
        )
        .await
    };

    let default = generate(&[]).await;
    for column in CREDENTIALS.into_iter().chain([("pages_domains", "key")]) {
        assert!(
            !serves(&default.stdout, column),
            "{column:?} in {default:?}"
        );
    }
    for column in HARMLESS {
        assert!(serves(&default.stdout, column), "{column:?} in {default:?}");
    }
    let notice = "skipped public.api_keys: its name suggests credentials";
    assert_contains_all(&default.stderr, &[notice, "--include-secrets"]);

    let named = generate(&["api_keys"]).await;
    assert!(serves(&named.stdout, CREDENTIALS[0]), "{named:?}");
    let included = generate(&["--include-secrets"]).await;
    for column in CREDENTIALS {
        assert!(
            serves(&included.stdout, column),
            "{column:?} in {included:?}"
        );
    }
}

#[tokio::test]
async fn a_generated_group_serves_no_column_that_is_added_later() {
    let sql = "create table teams (id int primary key); insert into teams values (7); \
        create table users (id int primary key, email text unique, team int references teams); \
        create index on users (team); insert into users values (1, 'ann', 7)";
    let (folder, postgres) = server(sql, &[], None);
    let flags = ["--unique-keys", "--foreign-keys"];
    let file = folder.path().join("groups.toml");
    let generated = init(folder.path(), postgres.url(), &flags).await;
    std::fs::write(&file, generated.stdout).unwrap();
    postgres.sql("alter table users add password_hash text default 'hunter2'");

    let file = file.to_str().unwrap();
    let dev = Dev::start(&["--origin", postgres.url(), "--nodes", "1", "--groups", file]).await;
    let user = json!({"id": 1, "email": "ann", "team": 7});
    assert_eq!(value(&dev, "users", "1").await, user);
    assert_eq!(value(&dev, "users_by_email", "ann").await, user);
    assert_eq!(value(&dev, "users_by_team", "7").await, json!([user]));
}
