//! `gcache loadgen --failover` against addresses that refuse connections, return 503 or stay silent.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::{number, report, run};

/// A single request: an open loop sends its first at once, however slow the machine is.
const ONE_REQUEST: &str = "--rate 1 --duration 100ms";

/// Starts a server that answers its n-th request with the n-th status and repeats the last. `None` never answers.
async fn server(statuses: &'static [Option<u16>]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let requests = Arc::new(AtomicUsize::new(0));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, statuses, Arc::clone(&requests)));
        }
    });
    address
}

async fn serve(stream: TcpStream, statuses: &[Option<u16>], requests: Arc<AtomicUsize>) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if !line.is_empty() {
            continue;
        }
        let position = requests.fetch_add(1, Ordering::Relaxed);
        if let Some(status) = statuses[position.min(statuses.len() - 1)] {
            let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
            let _closed = lines.get_mut().write_all(response.as_bytes()).await;
        }
    }
}

async fn load(dir: &Path, addresses: &[SocketAddr], flags: &str) -> Value {
    let urls = addresses.iter().map(|at| format!("--url http://{at}"));
    let urls = urls.collect::<Vec<_>>().join(" ");
    let args = format!("{urls} --group g --keys 9 --timeout 1m --json report.json {flags}");
    report(dir, &run(dir, &args).await)
}

#[tokio::test]
async fn a_request_survives_a_refusing_a_failing_and_a_silent_address() {
    let dir = tempfile::tempdir().unwrap();
    // Bound but not listening, so that no other test can take the port.
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    for pacing in [ONE_REQUEST, "--connections 1 --duration 2s"] {
        let addresses = [
            refusing.local_addr().unwrap(),
            server(&[Some(503)]).await,
            server(&[None]).await,
            // A healthy balancer that first routes to a lost frontend.
            server(&[None, Some(200)]).await,
        ];
        let flags = format!("--failover --timeline seconds.jsonl {pacing}");
        let report = load(dir.path(), &addresses, &flags).await;
        let count = |path| number(&report, path);
        assert_eq!(count("/statuses/200"), count("/requests"), "{report:#}");
        assert_eq!(count("/final_failures/requests"), 0);
        assert!(report["final_failures"]["last_start_unix_ms"].is_null());
        assert!(count("/failover/hedges") >= 2, "{report:#}");
        let last_start = count("/first_attempt_failures/last_start_unix_ms");
        assert!(last_start >= count("/start_unix_ms"));

        let lines = std::fs::read_to_string(dir.path().join("seconds.jsonl")).unwrap();
        let seconds = lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap());
        let path = "/first_attempt_failures/requests";
        let total: u64 = seconds.map(|second| number(&second, path)).sum();
        assert_eq!(total, count(path));
    }
}

#[tokio::test]
async fn a_silent_first_attempt_is_overtaken_even_at_the_connection_limit() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [server(&[None]).await, server(&[Some(200)]).await];
    let flags = format!("--failover --max-connections 1 {ONE_REQUEST}");
    let report = load(dir.path(), &addresses, &flags).await;
    for path in [
        "/statuses/200",
        "/failover/overtaken",
        "/first_attempt_failures/requests",
    ] {
        assert_eq!(number(&report, path), 1, "{path} in {report:#}");
    }
}

#[tokio::test]
async fn a_final_failure_is_counted_once_with_and_without_failover() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [server(&[Some(503)]).await];
    for flag in ["", " --failover"] {
        let report = load(dir.path(), &addresses, &format!("{ONE_REQUEST}{flag}")).await;
        assert_eq!(number(&report, "/statuses/503"), 1);
        let expected = serde_json::json!({
            "requests": 1,
            "last_start_unix_ms": report["start_unix_ms"],
        });
        assert_eq!(report["final_failures"], expected);
        assert_eq!(report["first_attempt_failures"], expected);
        assert_eq!(report["failover"].is_null(), flag.is_empty());
    }
}
