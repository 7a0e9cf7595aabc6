//! SIGHUP, and the secrets that a running process loses or outlives.

use std::time::Duration;

use nix::sys::signal::Signal::SIGHUP;

use super::{diagnosed, healthy};
use crate::harness::control::logs;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Processes;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::{until, until_eq};

const TOKEN: &str = "app-0123456789abcdef";

#[tokio::test]
async fn sighup_reloads_the_log_filter_and_reports_settings_that_need_a_restart() {
    let mut cluster = Builder::new(1).build();
    cluster.write("node.toml", "");
    cluster.run_with(0, &["--config", "node.toml"]);
    cluster.complete(1).await;
    let reload = |text: &str| {
        cluster.write("node.toml", text);
        cluster.process(0).signal(SIGHUP);
    };
    reload("[process]\nlog = 'trace'\n[node]\nmemory = '64MiB'");
    diagnosed(
        &cluster,
        "n1",
        "config",
        "a restart is needed to change node.memory",
    )
    .await;
    logs(cluster.process(0), "TRACE").await;
    reload("[node]\nmemmory = 1");
    diagnosed(&cluster, "n1", "config", "the next start would fail").await;
    reload("[origin]\npassword = 'changed'");
    diagnosed(&cluster, "n1", "config", "a restart is needed").await;
    reload("");
    healthy(&cluster).await;
}

#[tokio::test]
async fn a_frontend_that_has_lost_its_tokens_is_unready_until_they_return() {
    let mut cluster = Builder::new(1).build();
    cluster.write("token", TOKEN);
    let settings = [
        "process.id=f1",
        "frontend.tokens=name=shop;file=token",
        "frontend.access=all",
        "frontend.max_connections=4",
        resp::ENABLE,
    ];
    cluster.set_frontends = settings.map(String::from).into();
    // The node does not know about the tokens, so doctor would report its open ports.
    cluster.set_nodes = vec!["node.peer_authentication=always".into()];
    cluster.run(0);
    cluster.front();
    cluster.ready(0).await;
    std::fs::remove_file(cluster.folder().join("token")).unwrap();
    cluster.frontends[0].signal(SIGHUP);
    diagnosed(&cluster, "f1", "tokens", "token shop").await;
    let health = get(cluster.http(0), "/health").await;
    assert!(
        health.status == 503 && !health.text().contains("shop"),
        "{health:?}"
    );
    assert_eq!(
        metrics::sum(cluster.frontend_admin(0), "gcache_process_ready_info", &[]).await,
        0.0
    );

    cluster.write("token", TOKEN);
    cluster.frontends[0].signal(SIGHUP);
    until_eq("the frontend is ready", 200, async || {
        get(cluster.http(0), "/health").await.status
    })
    .await;
    let mut leaked = Vec::new();
    // The HTTP connections above release their permits only after a moment.
    until("all connections are taken", async || {
        let mut client = Client::connect(cluster.resp(0)).await;
        let is_served = client.write(b"PING\r\n").await.is_ok()
            && client
                .read()
                .await
                .is_ok_and(|it| it.is_error("NOAUTH") || it == Reply::simple("PONG"));
        leaked.extend(is_served.then_some(client));
        (leaked.len() == 4).then_some(()).ok_or(leaked.len())
    })
    .await;
    diagnosed(&cluster, "f1", "connections", "frontend.max_connections").await;
    drop(leaked);
    healthy(&cluster).await;
}

#[tokio::test]
async fn expiring_certificates_and_a_missed_ca_rotation_are_reported() {
    let mut cluster = Builder::new(1).build();
    cluster.must(&["certs", "new", "certs"]).await;
    let copy = |cluster: &Processes| {
        std::fs::copy(
            cluster.folder().join("certs/frontend.pem"),
            cluster.folder().join("f1.pem"),
        )
    };
    copy(&cluster).unwrap();
    let certify = |cluster: &Processes, hours: u64| {
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after =
            (gcache_runtime::clock::calendar() + Duration::from_secs(hours * 3600)).into();
        let key = rcgen::KeyPair::generate().unwrap();
        cluster.write("cert.pem", &params.self_signed(&key).unwrap().pem());
        cluster.write("key.pem", &key.serialize_pem());
    };
    certify(&cluster, 24);
    let settings = [
        "process.id=f1",
        "tls.bundle=f1.pem",
        "frontend.tls_certificate=cert.pem",
        "frontend.tls_key=key.pem",
    ];
    cluster.set_frontends = settings.map(String::from).into();
    cluster.set_nodes = vec!["tls.bundle=certs/node.pem".into()];
    cluster.bundle = Some("certs/operator.pem");
    cluster.run(0);
    cluster.front();
    diagnosed(&cluster, "f1", "certificate", "expires at").await;
    let seconds = metrics::sum(
        cluster.frontend_admin(0),
        "gcache_frontend_certificate_valid_seconds",
        &[],
    )
    .await;
    assert!((80_000.0..=86_400.0).contains(&seconds), "{seconds}");
    certify(&cluster, 24 * 365);
    cluster.frontends[0].signal(SIGHUP);
    healthy(&cluster).await;

    cluster.must(&["certs", "rotate", "certs"]).await;
    cluster.process(0).signal(SIGHUP);
    diagnosed(&cluster, "", "tls", "\nf1: trusts").await;
    copy(&cluster).unwrap();
    cluster.frontends[0].signal(SIGHUP);
    healthy(&cluster).await;

    cluster.bundle = Some("certs/frontend.pem");
    let denied = cluster.operate(&["ring", "pause"]).await;
    assert!(denied.stderr.starts_with("gcache: refused: "), "{denied:?}");
    cluster.bundle = None;
    let plain = cluster.operate(&["cluster", "status"]).await.stderr;
    assert!(
        plain.contains("probably require TLS") && !plain.contains("no leader"),
        "{plain}"
    );
}
