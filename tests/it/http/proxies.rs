//! Proxies in front of frontends: a load balancer with ALB-style health checks, and a cache with its default rules.

use std::net::SocketAddr;

use nix::sys::signal::Signal::SIGTERM;

use crate::harness::fronted::Fronted;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, get, try_ask};
use crate::testkit::process::{Process, Start};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The path of the proxies, and of the C compiler with which `Varnish` compiles its rules.
const SYSTEM: [(&str, &str); 1] = [("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")];

/// The health check timing, how long a stopping frontend waits for the checks, and the number of requests meanwhile.
/// With `GCACHE_ALB`, the values are those of an ALB with its shortest interval.
struct Balancing {
    interval: &'static str,
    drain_delay: &'static str,
    duration: &'static str,
    /// Requests of one frontend before it is stopped.
    before: f64,
}

impl Balancing {
    fn chosen() -> Self {
        match std::env::var_os("GCACHE_ALB") {
            None => Self {
                interval: "500ms",
                drain_delay: "2s",
                duration: "6s",
                before: 250.0,
            },
            Some(_) => Self {
                interval: "5s",
                drain_delay: "15s",
                duration: "40s",
                before: 2_000.0,
            },
        }
    }
}

/// Starts `HAProxy` in front of these frontends, on the next frontend address.
fn haproxy(grown: &Processes, servers: &[SocketAddr], interval: &str) -> (Process, SocketAddr) {
    let at = grown.http(servers.len());
    let lines = servers.iter().enumerate();
    let lines = lines.map(|(number, server)| format!("  server f{number} {server} check\n"));
    let config = format!(
        "defaults\n  mode http\n  timeout connect 2s\n  timeout client 30s\n  timeout server 30s\n  timeout check 2s\n  \
         retries 0\nfrontend all\n  bind {at}\n  default_backend frontends\nbackend frontends\n  balance roundrobin\n  \
         option httpchk GET /health\n  default-server inter {interval} fall 2 rise 2\n{}",
        lines.collect::<String>()
    );
    grown.write("haproxy.cfg", &config);
    let start = Start::new("haproxy", grown.folder()).env(&SYSTEM);
    (start.program("haproxy", &["-db", "-f", "haproxy.cfg"]), at)
}

#[tokio::test]
async fn a_frontend_that_is_stopped_behind_a_load_balancer_fails_no_request() {
    let Balancing {
        interval,
        drain_delay,
        duration,
        before,
    } = Balancing::chosen();
    let mut grown = Builder::new(1).build();
    grown.set_frontends = vec![format!("frontend.drain_delay={drain_delay}")];
    grown.run(0);
    grown.front();
    grown.front();
    grown.complete(1).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    let (_haproxy, at) = haproxy(&grown, &grown.all_http(), interval);
    until("both frontends serve behind it", async || {
        for _ in 0..4 {
            let answer = try_ask(at, "GET", "/v1/scores/key-1").await;
            let answer = answer.map_err(|error| error.to_string())?;
            if answer.status != 200 {
                return Err(format!("{answer:?}"));
            }
        }
        Ok(())
    })
    .await;
    let url = format!("http://{at}");
    let mut args = vec![
        "loadgen", "--url", &url, "--group", "scores", "--keys", "500",
    ];
    args.extend([
        "--key-format",
        "key-{}",
        "--rate",
        "500",
        "--duration",
        duration,
    ]);
    let load = Start::new("loadgen", grown.folder()).gcache(&args);
    // The load must reach the frontend before, during and after its shutdown.
    until("it has served for a while", async || {
        let name = "gcache_frontend_requests_total";
        let served = metrics::sum(grown.frontend_admin(0), name, &["class=\"2xx\""]).await;
        (served > before).then_some(()).ok_or(served)
    })
    .await;
    grown.frontends[0].signal(SIGTERM);
    let ended = load.ended().await;
    assert_eq!(ended.code, Some(0), "{} {}", ended.stdout, ended.stderr);
    let statuses = ended.stdout.lines().find(|line| line.contains("statuses"));
    let statuses: Vec<_> = statuses.unwrap_or_default().split_whitespace().collect();
    assert!(ended.stdout.contains("0 failed"), "{}", ended.stdout);
    assert!(
        matches!(statuses[..], ["statuses", "200", _]),
        "{}",
        ended.stdout
    );
    let is_over = grown.frontends[0].status();
    assert_eq!(is_over.and_then(|status| status.code()), Some(0));
}

#[tokio::test]
async fn a_cache_with_default_rules_serves_no_stale_row_after_a_delete() {
    let rows =
        "CREATE TABLE scores (k text PRIMARY KEY, v text); INSERT INTO scores VALUES ('Tom', '1');";
    let groups =
        "[groups.scores]\ntable = 'scores'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '60s'\n";
    let fronted = Fronted::start(rows, groups, &[]).await;
    let folder = tempfile::tempdir().unwrap();
    let http = fronted.dev.http;
    // Varnish does not report which free port it has bound.
    let at: SocketAddr = {
        let free = std::net::TcpListener::bind((http.ip(), 0)).unwrap();
        free.local_addr().unwrap()
    };
    let (listen, backend) = (at.to_string(), http.to_string());
    let own = folder.path().join("varnish").display().to_string();
    let args = [
        "-F",
        // Under root, its workers would otherwise run as another user, which needs a token.
        "-j",
        "none",
        "-a",
        &listen,
        "-b",
        &backend,
        "-n",
        &own,
        "-s",
        "default,16m",
    ];
    let _varnish = Start::new("varnishd", folder.path())
        .env(&SYSTEM)
        .program("varnishd", &args);
    until("the process responds", async || {
        let answer = try_ask(at, "GET", "/v1/scores/Tom").await;
        let answer = answer.map_err(|error| error.to_string())?;
        (answer.status == 200)
            .then_some(())
            .ok_or(format!("{answer:?}"))
    })
    .await;
    for (changed, deleted_at) in [("2", http), ("3", at), ("4", http)] {
        fronted
            .postgres
            .sql(&format!("UPDATE scores SET v = '{changed}'"));
        assert_eq!(
            ask(deleted_at, "DELETE", "/v1/scores/Tom").await.status,
            204
        );
        for _ in 0..3 {
            get(at, "/v1/scores/Tom").await.assert_value(changed);
        }
    }
    // A 404 is not cached either.
    assert_eq!(get(at, "/v1/scores/Ada").await.status, 404);
    fronted
        .postgres
        .sql("INSERT INTO scores VALUES ('Ada', '7')");
    assert_eq!(ask(http, "DELETE", "/v1/scores/Ada").await.status, 204);
    get(at, "/v1/scores/Ada").await.assert_value("7");
}
