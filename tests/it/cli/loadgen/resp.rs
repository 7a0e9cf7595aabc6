//! `gcache loadgen` over the Redis protocol.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{number, read, report, run};
use crate::harness::claims::claims;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::resp::{self, encode_all};
use crate::testkit::wait::in_time;

const KEYS: &str = "--group scores --keys 2000 --key-format key-{} --distribution uniform";
const VERIFY: &str = "--verify-with memory:rows.jsonl --groups groups.toml";

/// Exactly 40 requests.
const OPEN_LOOP: &str = "--rate 200 --duration 200ms";

#[tokio::test]
async fn loadgen_counts_and_verifies_over_resp() {
    let builder = Builder::new(1)
        .frontends(1)
        .set(&[resp::ENABLE, "resp.deadline=10s"]);
    claims!(builder.serve().await;
        the_default_command_reports_hits_and_nulls,
        a_pipeline_of_plain_gets_is_counted_per_command,
        deletes_are_acknowledged_over_both_protocols,
        an_unknown_group_is_a_named_error,
        the_http_port_is_refused_before_the_run,
        an_experiment_runs_over_resp,
        a_changed_row_is_found_in_an_mget,
    );
}

fn url(cluster: &Processes) -> String {
    format!("--url redis://{}", cluster.resp(0))
}

async fn load(cluster: &Processes, args: &str) -> Value {
    let ended = run(cluster.folder(), &format!("{args} --json report.json")).await;
    report(cluster.folder(), &ended)
}

async fn resp_requests(cluster: &Processes, op: &str) -> u64 {
    let labels = ["protocol=\"resp\"", &format!("op=\"{op}\"")];
    let admin = cluster.frontend_admin(0);
    metrics::sum(admin, "gcache_frontend_request_seconds_count", &labels).await as u64
}

async fn the_default_command_reports_hits_and_nulls(cluster: &Processes) {
    let args = format!("{} {KEYS} {OPEN_LOOP} {VERIFY}", url(cluster));
    let cold = load(cluster, &args).await;
    let count = |path| number(&cold, path);
    assert_eq!(count("/statuses/200") + count("/statuses/404"), 40);
    assert_eq!(count("/replies/miss") + count("/replies/hit"), 40);
    assert!(count("/verification/keys_compared") > 30, "{cold:#}");
    assert_eq!(resp_requests(cluster, "get").await, 40);
    let warm = load(cluster, &args).await;
    assert!(
        number(&warm, "/replies/hit") >= count("/statuses/200"),
        "{warm:#}"
    );
}

async fn a_pipeline_of_plain_gets_is_counted_per_command(cluster: &Processes) {
    let before = resp_requests(cluster, "get").await;
    let pacing = "--connections 2 --pipeline 16 --command get --duration 1s";
    let report = load(
        cluster,
        &format!("{} {KEYS} {pacing} {VERIFY}", url(cluster)),
    )
    .await;
    let answered = number(&report, "/answered_requests");
    assert_eq!(answered, resp_requests(cluster, "get").await - before);
    assert!(answered.is_multiple_of(16), "{report:#}");
    assert_eq!(number(&report, "/connects"), 2);
    assert_eq!(number(&report, "/final_failures/requests"), 0);
    assert!(report["hit_ratio"].is_null(), "{report:#}");
    let workload = json!({"command": "get", "pipeline": 16, "delete_ratio": 0.0});
    assert_eq!(report["workload"], workload);
}

async fn deletes_are_acknowledged_over_both_protocols(cluster: &Processes) {
    let args = format!("{KEYS} {OPEN_LOOP} --delete-ratio 0.5 {VERIFY}");
    let over_resp = load(cluster, &format!("{} {args}", url(cluster))).await;
    let deletes = number(&over_resp, "/statuses/204");
    assert!((10..30).contains(&deletes), "{over_resp:#}");
    assert_eq!(resp_requests(cluster, "delete").await, deletes);
    let over_http = load(cluster, &format!("--url http://{} {args}", cluster.http(0))).await;
    assert_eq!(over_http["statuses"], over_resp["statuses"]);
    assert_eq!(number(&over_http, "/replies/untold"), 0);
}

async fn an_unknown_group_is_a_named_error(cluster: &Processes) {
    let args = format!("{} --group typo --keys 9 {OPEN_LOOP}", url(cluster));
    let ended = run(cluster.folder(), &args).await;
    for line in [
        "statuses   400 40\n",
        "errors     NOSUCHGROUP no-such-group 40\n",
    ] {
        assert!(ended.stdout.contains(line), "{ended:?}");
    }
}

async fn the_http_port_is_refused_before_the_run(cluster: &Processes) {
    let args = format!("--url redis://{} {KEYS} --duration 1h", cluster.http(0));
    let ended = run(cluster.folder(), &args).await;
    assert_eq!(ended.code, Some(1));
    let reason = "does not speak the Redis protocol";
    assert!(ended.stderr.contains(reason), "{ended:?}");
}

async fn an_experiment_runs_over_resp(cluster: &Processes) {
    let scenario = r#"
name = "steady"
question = "?"
groups = "[groups.scores]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1m'"
load = { rate = 100, keys = 10 }
phase = [{ what = "steady load", seconds = 2 }]
hypothesis = [{ claim = "No failure", of = "literal", measure = "failed-percent", after = [""], at_most = 0 }]
"#;
    cluster.write("steady.toml", scenario);
    let before = resp_requests(cluster, "get").await;
    let args = format!(
        "{} --scenario steady.toml --group scores --key-format key-{{}} --admin-port 0 --seeds {}",
        url(cluster),
        cluster.seeds()
    );
    let ended = run(cluster.folder(), &args).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(resp_requests(cluster, "get").await > before + 20);
}

/// Must be last: it changes the origin that verification reads.
async fn a_changed_row_is_found_in_an_mget(cluster: &Processes) {
    let rows = std::fs::read_to_string(cluster.folder().join("rows.jsonl")).unwrap();
    cluster.write(
        "rows.jsonl",
        &rows.replace("\"value-7\"", "\"other value\""),
    );
    let args = format!(
        "{} --group scores --keys 50 --key-format key-{{}} --distribution uniform --command mget:20 \
         {OPEN_LOOP} {VERIFY} --json report.json",
        url(cluster)
    );
    let ended = run(cluster.folder(), &args).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    let verification = &read(&cluster.folder().join("report.json"))["verification"];
    let expected = json!([{"key": "key-7", "served_bytes": 7, "origin_bytes": 11}]);
    assert_eq!(verification["differences"], expected);
    assert_eq!(verification["keys_compared"], 50);
    assert_eq!(resp_requests(cluster, "get_many").await, 40);
}

/// Starts a server that waits for `depth` times `GET g:1` on each connection, sends `replies`, and closes it.
async fn server(depth: usize, replies: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let expected = encode_all(&vec!["GET g:1"; depth]);
        while let Ok((mut stream, _)) = listener.accept().await {
            let expected = expected.clone();
            tokio::spawn(async move {
                let mut received = vec![0; expected.len()];
                let read = in_time("a pipeline arrives", stream.read_exact(&mut received)).await;
                if read.is_ok() && received == expected {
                    stream.write_all(replies.as_bytes()).await.unwrap();
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn a_close_fails_only_the_unanswered_commands_of_a_pipeline() {
    let dir = tempfile::tempdir().unwrap();
    let address = server(3, "$1\r\na\r\n-TRYAGAIN deadline: late\r\n$5\r\nab").await;
    let args = format!(
        "--url redis://{address} --group g --keys 1 --command get --connections 1 --pipeline 3 \
         --duration 1s --json report.json"
    );
    let report = report(dir.path(), &run(dir.path(), &args).await);
    let pipelines = number(&report, "/connects");
    assert_eq!(
        report["statuses"],
        json!({"200": pipelines, "504": pipelines})
    );
    assert_eq!(
        report["resp_errors"],
        json!({"TRYAGAIN deadline": pipelines})
    );
    assert_eq!(number(&report, "/failures/closed"), pipelines);
}

#[tokio::test]
async fn failover_retries_tryagain_on_another_address() {
    let dir = tempfile::tempdir().unwrap();
    let failing = server(1, "-TRYAGAIN owner-unreachable: down\r\n").await;
    let healthy = server(1, "$1\r\na\r\n").await;
    let args = format!(
        "--url redis://{failing} --url redis://{healthy} --group g --keys 1 --command get --failover \
         --rate 1 --duration 100ms --json report.json"
    );
    let report = report(dir.path(), &run(dir.path(), &args).await);
    assert_eq!(report["statuses"], json!({"200": 1}));
    assert_eq!(number(&report, "/first_attempt_failures/requests"), 1);
}
