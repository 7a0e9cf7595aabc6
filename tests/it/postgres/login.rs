//! Authentication with passwords and certificates, and that credentials are never disclosed.

use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use crate::harness::fronted::{Fronted, dev, path, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::postgres::{Postgres, Tls};
use crate::testkit::wait::until;

const SQL: &str = "create table rows (k text primary key, v text); \
    insert into rows select 'key-' || n, 'value-' || n from generate_series(0, 999) n; \
    create role bookworm login password 'sesame'; grant select on rows to bookworm; \
    create role idler login password 'sesame' connection limit 0";

fn rows() -> String {
    table("rows", "rows", "k", "v")
}

/// The number of gcache's sessions.
fn sessions(postgres: &Postgres) -> String {
    postgres.sql("select count(*) from pg_stat_activity where application_name like 'gcache/%'")
}

#[tokio::test]
async fn a_node_logs_in_before_it_joins_but_joins_despite_an_unresponsive_server() {
    let (_folder, mut postgres) = server(SQL, &[], None);
    // A bootstrap node is up before it logs in, when there is no group to serve. Only a joining node waits.
    let mut grown = Builder::new(1).origin(postgres.url()).start().await;
    let (joiner, third) = (grown.another(), grown.another());
    grown.run(joiner);
    grown.run(third);
    grown.complete(3).await;
    let open = postgres
        .sql("select count(*) from pg_stat_activity where application_name like 'gcache/%n2%'");
    let log = grown.process(joiner).stderr();
    // It waits for one second at most, which an overloaded machine can exceed.
    let has_waited = log.contains("timed out preparing origin");
    assert!(
        open.parse::<u32>().unwrap() >= 4 || has_waited,
        "{open}: {log}"
    );
    drop(grown);
    until("the node's sessions end", async || {
        match &*sessions(&postgres) {
            "0" => Ok(()),
            open => Err(format!("{open} are open")),
        }
    })
    .await;
    postgres.pause();
    let _grown = Builder::new(1).origin(postgres.url()).start().await;
    postgres.resume();
}

#[tokio::test]
async fn abandoned_initial_logins_do_not_open_the_circuit_breaker() {
    let (_folder, mut postgres) = server(SQL, &[], None);
    postgres.pause();
    let mut grown = Builder::new(1).build();
    grown.origin = postgres.url().to_owned();
    // The node stops waiting for its initial logins long before they could time out.
    grown.set_nodes = vec![
        "origin.connect_timeout=1m".into(),
        "origin.initial_connections=8".into(),
    ];
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    let log = until("the node abandons its logins", async || {
        let log = grown.process(0).stderr();
        if log.contains("timed out preparing origin") {
            Ok(log)
        } else {
            Err(log)
        }
    })
    .await;
    postgres.resume();
    assert!(!log.contains("login timed out"), "{log}");

    grown.apply(&rows()).await;
    grown.ready(0).await;
    grown.get(0, "/v1/rows/key-1").await.assert_value("value-1");
}

#[tokio::test]
async fn a_refused_login_is_503_and_discloses_neither_user_nor_password() {
    let (folder, postgres) = server(SQL, &[], None);
    for (user, password, database, told) in [
        (
            "bookworm",
            "open-barley",
            "postgres",
            "wrong user or password",
        ),
        (
            "nobody-here",
            "open-barley",
            "postgres",
            "wrong user or password",
        ),
        ("bookworm", "sesame", "nowhere", "nowhere"),
        ("idler", "sesame", "postgres", "53300"),
    ] {
        let url = postgres.url_of(user, password, database);
        let dev = dev(&folder, &url, &rows(), &["process.log=debug"], &[]).await;
        let answer = get(dev.http, "/v1/rows/key-1").await;
        answer.assert_problem(503, "origin-unavailable", &[told]);
        let ready = get(dev.http, "/readyz?verbose").await.text();
        let log = dev.process.stderr() + &dev.process.stdout();
        assert!(!log.contains(password), "{log}");
        for text in [answer.text(), ready] {
            assert!(!text.contains(user) && !text.contains(password), "{text}");
        }
    }
}

#[tokio::test]
async fn the_password_may_come_from_the_environment() {
    let (folder, postgres) = server(SQL, &[], None);
    let url = postgres.url_of("bookworm", "open-barley", "postgres");
    let env = [("GCACHE__ORIGIN__PASSWORD", "sesame")];
    let dev = dev(&folder, &url, &rows(), &["process.log=debug"], &env).await;
    let answer = get(dev.http, "/v1/rows/key-1").await;
    answer.assert_value("value-1");
    let log = dev.process.stderr();
    assert!(
        !log.contains("sesame") && !log.contains("open-barley"),
        "{log}"
    );
}

#[tokio::test]
async fn a_password_file_that_changes_is_used_for_the_next_connection() {
    let (folder, postgres) = server(SQL, &[], None);
    let file = folder.path().join("password");
    std::fs::write(&file, "sesame\n").unwrap();
    let url = postgres.url_of("bookworm", "open-barley", "postgres");
    let set = format!("origin.password_file={}", file.display());
    let fronted = Fronted::before(folder, postgres, &url, &rows(), &[&set]).await;
    // Open several idle connections, each of which must later be detected as dead.
    let ask = |row: usize| get_row(&fronted, row);
    let (one, two, three) = tokio::join!(ask(1), ask(2), ask(3));
    assert_eq!([one, two, three], [200; 3]);

    std::fs::write(&file, "open-oats").unwrap();
    fronted.postgres.sql(
        "alter role bookworm password 'open-oats'; select pg_terminate_backend(pid) \
         from pg_stat_activity where application_name like 'gcache/%'",
    );
    let mut row = 3;
    until("a miss is served again", async || {
        row += 1;
        let answer = fronted.get("rows", &format!("key-{row}")).await;
        // A dead connection may be detected only by the statement that was sent on it.
        assert!(
            !answer.text().contains("authentication failed"),
            "{answer:?}"
        );
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    let log = fronted.dev.process.stderr();
    assert!(
        !log.contains("sesame") && !log.contains("open-oats"),
        "{log}"
    );
}

#[tokio::test]
async fn a_missing_password_file_is_reported_to_operators() {
    let (folder, postgres) = server(SQL, &[], None);
    let file = folder.path().join("password");
    std::fs::write(&file, "sesame\n").unwrap();
    let mut grown = Builder::new(1).build();
    grown.origin = postgres.url_of("bookworm", "open-barley", "postgres");
    grown.set_nodes = vec![format!("origin.password_file={}", file.display())];
    grown.run(0);
    grown.complete(1).await;
    let words = "origin.password_file: ";
    assert!(!grown.process(0).stderr().contains(words));
    std::fs::remove_file(&file).unwrap();
    // A login that has already read the file can complete after one round of terminations.
    let terminate = "select pg_terminate_backend(pid) from pg_stat_activity where application_name like 'gcache/%'";
    until("a login needs the file", async || {
        postgres.sql(terminate);
        let log = grown.process(0).stderr();
        log.contains(words).then_some(()).ok_or(log)
    })
    .await;
    grown.tells(0, words).await;
    grown.write("groups.toml", &rows());
    // A login that the terminations have interrupted opens the circuit breaker for a moment.
    until("the plan shows the warning", async || {
        let planned = grown.operate(&["group", "plan", "groups.toml"]).await;
        planned.stdout.contains(words).then_some(()).ok_or(planned)
    })
    .await;
    let log = grown.process(0).stderr();
    assert_eq!(log.matches(words).count(), 1, "{log}");
}

#[tokio::test]
async fn a_secret_may_name_its_user_so_that_two_users_can_alternate() {
    let (folder, postgres) = server(SQL, &[], None);
    postgres.sql("create role owl login password 'oats'; grant select on rows to owl");
    let file = folder.path().join("secret.json");
    let secret = |user: &str, password: &str| {
        let text = format!("{{\"username\": \"{user}\", \"password\": \"{password}\"}}");
        std::fs::write(&file, text).unwrap();
    };
    secret("bookworm", "sesame");
    let url = postgres.url_of("nobody", "nothing", "postgres");
    let set = format!("origin.password_file={}", file.display());
    let fronted = Fronted::before(folder, postgres, &url, &rows(), &[&set]).await;
    assert_eq!(get_row(&fronted, 1).await, 200);
    secret("owl", "oats");
    fronted
        .postgres
        .sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'bookworm'");
    let mut row = 1;
    until("the other user reads", async || {
        row += 1;
        let status = get_row(&fronted, row).await;
        let owls = "select count(*) from pg_stat_activity where usename = 'owl'";
        let owls = fronted.postgres.sql(owls);
        if status == 200 && owls != "0" {
            Ok(())
        } else {
            Err((status, owls))
        }
    })
    .await;
}

#[tokio::test]
async fn the_password_command_runs_once_for_each_host_that_is_dialed() {
    let certificates = tempfile::tempdir().unwrap();
    let (root, tls) = certify(&certificates, "right").unwrap();
    let (folder, postgres) = server(SQL, &[], Some(tls));
    // A socket that is bound and does not listen refuses connections.
    let failed = tokio::net::TcpSocket::new_v4().unwrap();
    failed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (failed_port, port) = (failed.local_addr().unwrap().port(), postgres.port());
    let url = format!(
        "postgres://bookworm@127.0.0.1:{failed_port},127.0.0.1:{port}/postgres?sslmode=verify-full&sslrootcert={}",
        root.display()
    );
    let runs = folder.path().join("runs");
    let command = format!(
        "origin.password_command=echo $PGPORT >> {}; test $PGPORT = {port} && echo sesame || echo wrong",
        runs.display()
    );
    let dev = dev(&folder, &url, &rows(), &[&command], &[]).await;
    let answer = get(dev.http, &path("rows", "key-1")).await;
    answer.assert_value("value-1");
    let runs = std::fs::read_to_string(runs).unwrap();
    assert_eq!(runs, format!("{failed_port}\n{port}\n"));
}

#[tokio::test]
async fn credentials_are_read_as_editors_and_shells_save_them() {
    let certificates = tempfile::tempdir().unwrap();
    let (right, tls) = certify(&certificates, "right").unwrap();
    let (wrong, _) = certify(&certificates, "wrong").unwrap();
    let (folder, postgres) = server(SQL, &[], Some(tls));
    let [password, roots] = ["password", "roots.pem"].map(|name| folder.path().join(name));
    let utf16 =
        |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    // Two concatenated files, each with a byte order mark.
    let pems = [wrong, right].map(|path| std::fs::read_to_string(path).unwrap());
    let pem = format!("\u{feff}{}\u{feff}{}", pems[0], pems[1]).replace('\n', "\r\n");
    let json = "\u{feff}\r\n{\r\n  \"password\": \"sesame\"\r\n}\r\n";
    let url = postgres.url_of("bookworm", "open-barley", "postgres");
    let verified = format!("{url}?sslmode=verify-full&sslrootcert={}", roots.display());
    let set = format!("origin.password_file={}", password.display());
    let cases: [(String, Vec<u8>, Vec<u8>); 3] = [
        (format!("{url}\n"), "\u{feff}sesame\r".into(), Vec::new()),
        (format!("{verified}\r"), json.into(), pem.clone().into()),
        (verified, utf16("\u{feff}sesame\r\n"), utf16(&pem)),
    ];
    for (url, password_bytes, root_bytes) in cases {
        std::fs::write(&password, password_bytes).unwrap();
        std::fs::write(&roots, root_bytes).unwrap();
        let dev = dev(&folder, &url, &rows(), &[&set], &[]).await;
        let answer = get(dev.http, "/v1/rows/key-1").await;
        answer.assert_value("value-1");
    }

    std::fs::write(&password, "{\"password\": \"sesame\",}").unwrap();
    let args = ["--origin", &url, "--groups", "groups.toml", "--set", &set];
    let ended = crate::harness::dev::spawn(&folder, &[], &args)
        .ended()
        .await;
    assert_eq!(ended.code, Some(2), "{ended:?}");
    let cause = "not valid JSON: trailing comma at line 1";
    assert!(ended.stderr.contains(cause), "{ended:?}");
    assert!(!ended.stderr.contains("sesame"), "{ended:?}");
}

async fn get_row(fronted: &Fronted, row: usize) -> u16 {
    fronted.get("rows", &format!("key-{row}")).await.status
}

/// Writes a CA certificate, and a certificate that it issued for 127.0.0.1.
fn certify(folder: &TempDir, name: &str) -> Result<(PathBuf, Tls), rcgen::Error> {
    let write = |file: &str, text: &str| {
        let path = folder.path().join(format!("{name}.{file}"));
        std::fs::write(&path, text).expect("the test's folder is writable");
        path
    };
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, name);
    let key = KeyPair::generate()?;
    let root = write("root.pem", &params.self_signed(&key)?.pem());
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate()?;
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    let cert = params.signed_by(&key, &issuer)?;
    let tls = Tls {
        cert: write("cert.pem", &cert.pem()),
        key: write("key.pem", &key.serialize_pem()),
    };
    Ok((root, tls))
}

#[tokio::test]
async fn a_server_certificate_is_trusted_only_with_its_ca() {
    let certificates = tempfile::tempdir().unwrap();
    let (root, tls) = certify(&certificates, "right").unwrap();
    let (other, _) = certify(&certificates, "wrong").unwrap();
    let (folder, postgres) = server(SQL, &[], Some(tls));
    let pems = [&root, &other].map(|path| std::fs::read_to_string(path).unwrap());
    let env = [("RIGHT_CA", &*pems[0]), ("WRONG_CA", &*pems[1])];
    let (root, other) = (root.display(), other.display());
    for (parameters, told) in [
        (format!("sslmode=verify-full&sslrootcert={root}"), None),
        (format!("sslmode=verify-ca&sslrootcert={root}"), None),
        (
            "sslmode=verify-full&sslrootcert=env:RIGHT_CA".to_owned(),
            None,
        ),
        (
            "sslmode=verify-full&sslrootcert=env:WRONG_CA".to_owned(),
            Some("certificate"),
        ),
        ("sslmode=require".to_owned(), None),
        ("sslmode=prefer".to_owned(), None),
        (
            format!("sslmode=verify-full&sslrootcert={other}"),
            Some("certificate"),
        ),
        ("sslmode=verify-full".to_owned(), Some("certificate")),
        ("sslmode=disable".to_owned(), Some("pg_hba.conf")),
    ] {
        let url = format!("{}?{parameters}", postgres.url());
        let dev = dev(&folder, &url, &rows(), &[], &env).await;
        let answer = get(dev.http, &path("rows", "key-1")).await;
        match told {
            None => answer.assert_value("value-1"),
            Some(told) => answer.assert_problem(503, "origin-unavailable", &[told]),
        }
    }
}
