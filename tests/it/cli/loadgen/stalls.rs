//! `gcache loadgen` against servers that stall, close, send garbage or never respond, and its report after an
//! interrupt.

use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{number, read, report, run, spawn};
use crate::testkit::wait::until;

/// How long a test's server stalls.
const STALL: Duration = Duration::from_secs(1);

/// Starts a server that responds to every request with an empty 200. Request number `stalls_at`, counted over all
/// connections, is delayed by `stall`. Also returns the request count.
async fn server(stalls_at: u64, stall: Duration) -> (SocketAddr, watch::Receiver<u64>) {
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let (asked, seen) = watch::channel(0_u64);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, asked.clone(), stalls_at, stall));
        }
    });
    (address, seen)
}

async fn answer(stream: TcpStream, asked: watch::Sender<u64>, stalls_at: u64, stall: Duration) {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while stream.read_line(&mut line).await.is_ok_and(|read| read > 0) {
        if line == "\r\n" {
            asked.send_modify(|asked| *asked += 1);
            let number = *asked.borrow();
            if number == stalls_at {
                sleep(stall).await;
            }
            let reply = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
            if stream.write_all(reply).await.is_err() {
                return;
            }
        }
        line.clear();
    }
}

#[tokio::test]
async fn a_stall_shows_in_the_p99_of_an_open_loop_and_hides_in_a_closed_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut p99_us = Vec::new();
    for pacing in ["--rate 200 --max-connections 1", "--connections 1"] {
        let (address, _) = server(100, STALL).await;
        let args = format!(
            "--url http://{address} --group g --keys 10 --duration 3s {pacing} --json report.json"
        );
        let ended = run(folder.path(), &args).await;
        let report = report(folder.path(), &ended);
        let max_us = number(&report, "/latency_us/max");
        assert!(u128::from(max_us) >= STALL.as_micros(), "{report:#}");
        p99_us.push(number(&report, "/latency_us/p99"));
        if pacing.starts_with("--rate") {
            assert_eq!(
                number(&report, "/requests"),
                600,
                "no request was omitted: {report:#}"
            );
            assert_eq!(
                number(&report, "/connects"),
                1,
                "the limit holds: {report:#}"
            );
            assert!(number(&report, "/late_requests") >= 150, "{report:#}");
            assert!(number(&report, "/greatest_lag_us") > 900_000, "{report:#}");
        }
    }
    assert!(p99_us[0] > 900_000 && p99_us[1] < 900_000, "{p99_us:?}");
}

#[tokio::test]
async fn an_unanswered_request_is_counted_by_cause_and_the_run_continues() {
    let folder = tempfile::tempdir().unwrap();
    let (address, _) = server(10, Duration::from_hours(1)).await;
    let args = format!(
        "--url http://{address} --group g --keys 10 --duration 500ms --rate 100 --timeout 2s --json report.json"
    );
    let ended = run(folder.path(), &args).await;
    let report = report(folder.path(), &ended);
    assert_eq!(number(&report, "/failures/timeout"), 1, "{report:#}");
    assert_eq!(number(&report, "/statuses/200"), 49, "{report:#}");
}

#[tokio::test]
async fn requests_that_never_got_a_connection_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let (address, _) = server(5, Duration::from_hours(1)).await;
    let args = format!(
        "--url http://{address} --group g --keys 10 --duration 500ms --rate 100 --max-connections 1 --timeout 3s --json report.json"
    );
    let ended = run(folder.path(), &args).await;
    let report = report(folder.path(), &ended);
    assert_eq!(number(&report, "/answered_requests"), 4, "{report:#}");
    assert_eq!(number(&report, "/failures/timeout"), 1, "{report:#}");
    assert_eq!(number(&report, "/unsent_requests"), 45, "{report:#}");
    assert_eq!(number(&report, "/requests"), 50, "{report:#}");
}

#[tokio::test]
async fn a_closed_connection_and_a_malformed_response_are_distinguished() {
    let folder = tempfile::tempdir().unwrap();
    for (reply, cause) in [
        (&b""[..], "closed"),
        (
            b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf",
            "closed",
        ),
        (b"ho ho ho\r\n\r\n", "protocol"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut line = String::new();
                let _request = stream.read_line(&mut line).await;
                let _sent = stream.write_all(reply).await;
            }
        });
        let args = format!(
            "--url http://{address} --group g --keys 10 --duration 100ms --rate 100 --json report.json"
        );
        let ended = run(folder.path(), &args).await;
        assert_eq!(ended.code, Some(1), "{}", ended.stderr);
        assert!(
            ended.stderr.contains("no request received a response"),
            "{}",
            ended.stderr
        );
        let report = read(&folder.path().join("report.json"));
        assert_eq!(
            number(&report, &format!("/failures/{cause}")),
            10,
            "{report:#}"
        );
    }
}

#[tokio::test]
async fn an_interrupt_stops_the_run_promptly_and_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    for (signal, pacing) in [
        (Signal::SIGINT, "--rate 1000"),
        (Signal::SIGTERM, "--connections 2"),
    ] {
        let (address, seen) = server(5, Duration::from_hours(1)).await;
        let args = format!(
            "--url http://{address} --group g --keys 10 --duration 1h --timeout 5m {pacing} --json report.json"
        );
        let process = spawn(folder.path(), &args);
        until("requests are being sent", async || {
            let asked = *seen.borrow();
            // One of them is never answered, and more than 100 responses are required below.
            if asked > 101 { Ok(()) } else { Err(asked) }
        })
        .await;
        process.signal(signal);
        let ended = process.ended().await;
        let report = report(folder.path(), &ended);
        assert_eq!(number(&report, "/unfinished_requests"), 1, "{report:#}");
        assert_eq!(report["interrupted"], true, "{report:#}");
        assert!(number(&report, "/answered_requests") > 100, "{report:#}");
        assert_eq!(number(&report, "/failed_requests"), 0, "{report:#}");
        assert!(
            report["measured_seconds"].as_f64().unwrap() < 60.0,
            "{report:#}"
        );
        assert!(ended.stdout.contains("interrupted"), "{}", ended.stdout);
    }
}
