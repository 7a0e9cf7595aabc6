//! Request and value bodies that are too large, too slow, or end early.

use std::io;

use serde_json::json;

use crate::harness::metrics;
use crate::testkit::http::{Answer, Connection, ask_raw, get, request};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::in_time;

/// More than the maximum value size of the group `small`.
const LARGE_BYTES: usize = 100_000;

/// The rows that the claims request.
pub(super) fn rows() -> String {
    let row = |key: &str, bytes: usize| format!("{}\n", json!({"k": key, "v": "x".repeat(bytes)}));
    row("large", LARGE_BYTES) + &row("huge", 1 << 20)
}

/// A group that allows only small values, and one with values too large for any message.
pub(super) fn groups() -> String {
    group(
        "small",
        "ttl = '60s'\nmax_value_bytes = '4KiB'\non_oversize = 'refuse'",
    ) + &group("unbounded", "ttl = '60s'")
}

async fn assert_others_are_served(cluster: &Processes) {
    assert_eq!(get(cluster.http(0), "/v1/scores/Tom").await.text(), "630");
}

pub(super) async fn a_byte_order_mark_is_skipped_and_other_encodings_are_named(
    cluster: &Processes,
) {
    const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\xae\x05\0\x43\xbf\xa6\xa3\x02\0\0\0";
    const DEFLATE: &[u8] = b"\x78\x9c\xab\xae\x05\0\x01\x75\0\xf9";
    let marked = "\u{feff}{\"keys\": [\"Tom\"]}\r\n";
    let utf16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let post = async |path: &str, coding: &str, body: &[u8]| {
        let headers = [("Content-Encoding", coding)];
        ask_raw(cluster.http(0), &request("POST", path, &headers, body)).await
    };
    for path in ["/v1/small", "/v1/small/delete"] {
        for coding in ["identity", "utf-8"] {
            let answer = post(path, coding, marked.as_bytes()).await;
            let text = answer.text();
            assert!(answer.status == 200 && text.contains("\"Tom\""), "{text}");
        }
        for (coding, body, cause) in [
            ("gzip", GZIP, "compressed"),
            ("identity", GZIP, "compressed"),
            ("deflate", DEFLATE, "compressed"),
            ("identity", &utf16[..], "UTF-16"),
            ("identity", &utf16[2..], "UTF-16"),
            ("identity", b"{\"keys\": [\"Jos\xe9\"]}", "not valid UTF-8"),
        ] {
            let answer = post(path, coding, body).await;
            answer.assert_problem(400, "bad-body", &[cause]);
        }
    }
}

pub(super) async fn an_error_about_a_huge_or_deep_body_is_short(cluster: &Processes) {
    let long = "x".repeat(900_000);
    for (body, cause) in [
        (format!("{{\"{long}\": []}}"), "unknown field"),
        (format!("{{\"keys\": \"{long}\"}}"), "invalid type"),
        (
            format!("{{\"keys\": {}", "[".repeat(900_000)),
            "recursion limit",
        ),
    ] {
        let request = request("POST", "/v1/scores", &[], body.as_bytes());
        let answer = ask_raw(cluster.http(0), &request).await;
        answer.assert_problem(400, "bad-body", &[cause]);
        assert!(answer.text().len() < 1_000, "{cause}");
    }
    assert_others_are_served(cluster).await;
}

pub(super) async fn a_body_said_to_be_too_large_is_refused_before_it_is_sent(cluster: &Processes) {
    let head = "POST /v1/scores HTTP/1.1\r\nhost: localhost\r\ncontent-length: 100000000\r\n\r\n";
    let answer = ask_raw(cluster.http(0), head.as_bytes()).await;
    answer.assert_problem(413, "body-too-large", &[]);
    assert!(answer.text().contains("1024 bytes"), "{}", answer.text());
    assert_others_are_served(cluster).await;
}

pub(super) async fn a_body_that_grows_too_large_is_refused(cluster: &Processes) {
    let head = "POST /v1/scores HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    let chunk = format!("400\r\n{}\r\n", " ".repeat(1024)).repeat(2);
    let answer = ask_raw(cluster.http(0), [head, &chunk].concat().as_bytes()).await;
    answer.assert_problem(413, "body-too-large", &[]);
    assert_others_are_served(cluster).await;
}

pub(super) async fn a_client_that_sends_all_of_a_large_body_first_still_reads_why_it_is_refused(
    cluster: &Processes,
) {
    for round in 0..10 {
        let exchange = async {
            let mut connection = Connection::open(cluster.http(0)).await?;
            let body = vec![b' '; 2 << 20];
            // The write may fail once the server stops reading. Only the response matters.
            let _sent = connection
                .send(&request("POST", "/v1/scores", &[], &body))
                .await;
            connection.answer().await
        };
        let answer: io::Result<Answer> = in_time("a large body gets a response", exchange).await;
        let answer = answer.unwrap_or_else(|error| panic!("round {round}: {error}"));
        answer.assert_problem(413, "body-too-large", &[]);
    }
}

pub(super) async fn a_body_that_does_not_arrive_in_time_is_refused(cluster: &Processes) {
    let head =
        "POST /v1/scores HTTP/1.1\r\nhost: localhost\r\ncontent-length: 100\r\n\r\n{\"keys\":";
    let answer = ask_raw(cluster.http(0), head.as_bytes()).await;
    answer.assert_problem(408, "body-too-slow", &[]);
    assert_eq!(answer.header("connection"), Some("close"), "{answer:?}");
    assert_others_are_served(cluster).await;
}

pub(super) async fn a_value_larger_than_its_group_may_have_is_413_and_not_read_each_time(
    cluster: &Processes,
) {
    const ASKED: usize = 100;
    let bytes = LARGE_BYTES.to_string();
    for _ in 0..ASKED {
        let answer = get(cluster.http(0), "/v1/small/large").await;
        answer.assert_problem(413, "value-too-large", &[&bytes, "max_value_bytes"]);
    }
    // The error is cached for `error_ttl`.
    let loaded = cluster.loaded_in("small").await;
    assert!(loaded < ASKED as f64 / 2.0, "{loaded}");
}

pub(super) async fn a_value_larger_than_a_message_is_413_and_the_pipeline_goes_on(
    cluster: &Processes,
) {
    let connects = async || {
        let frontend = cluster.frontend_admin(0);
        metrics::sum(frontend, "gcache_pipeline_connects_total", &[]).await
    };
    let before = connects().await;
    let answer = get(cluster.http(0), "/v1/unbounded/huge").await;
    answer.assert_problem(413, "value-too-large", &[]);
    assert_others_are_served(cluster).await;
    assert_eq!(connects().await, before);
}
