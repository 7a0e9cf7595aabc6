//! HTTP operations and RESP commands agree on validation, degraded marks, `Cache-Control` and metrics.

mod cases;
mod client;
mod resp;

use std::net::SocketAddr;

use tempfile::TempDir;

use self::cases::{CASES, Case, Client, Expected, Key, MAX_AGE_SECONDS, Stage};
use self::client::{KeyResult, Operation};
use crate::harness::fronted::{GATE, query, server, table};
use crate::harness::layout::Layout;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask_raw, get, request};
use crate::testkit::metrics;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::resp::ENABLE;
use crate::testkit::wait::{PATIENCE, until};

const TABLES: &str = "create table ints (k int primary key, v text); \
    insert into ints select n, 'old' from generate_series(1, 99999) n; \
    create table uuids (k uuid primary key, v text);";

const READER: &str = "reader-0123456789abcdef";
const WRITER: &str = "writer-0123456789abcdef";

struct Fixture {
    grown: Processes,
    postgres: Postgres,
    layout: Layout,
    /// The node that owns every generated key.
    owner: usize,
    last_row: i32,
    _folder: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let (folder, postgres) = server(&format!("{GATE} {TABLES}"), &[], None);
        let mut grown = Builder::new(3).build();
        grown.origin = postgres.url().into();
        let set = [
            "origin.timeout=50s",
            "frontend.deadline=50s",
            "resp.deadline=50s",
            ENABLE,
        ];
        grown.set = set.map(str::to_owned).into();
        grown.write("reader", READER);
        grown.write("writer", WRITER);
        (0..3).for_each(|node| grown.run(node));
        grown.front();
        grown.set_frontends = vec![
            "frontend.access=all".into(),
            "frontend.tokens=name=reader;file=reader;scopes=read name=writer;file=writer".into(),
        ];
        grown.front();
        grown.complete(3).await;
        let max_age = format!("max_age = '{MAX_AGE_SECONDS}s'\n");
        let gated = "SELECT k, v || gate() FROM ints WHERE k = ANY($1)";
        let groups = [
            table("ints", "ints", "k", "v") + &max_age,
            table("lazy", "ints", "k", "v") + &max_age + "stale = '5m'\n",
            table("uuids", "uuids", "k", "v"),
            query("gated", "integer", gated),
        ];
        grown.write("groups.toml", &groups.concat());
        // A dead owner is not replaced while the test runs.
        let timings = ["settings", "set", "down_after=120s"];
        grown.json(&timings).await;
        grown.json(&["group", "apply", "groups.toml"]).await;
        let owner = grown.leader().await;
        let state = grown
            .applied(owner, PATIENCE)
            .await
            .expect("the leader has a state");
        for frontend in 0..2 {
            grown.ready(frontend).await;
        }
        Self {
            layout: Layout::of(&state),
            grown,
            postgres,
            owner,
            last_row: 0,
            _folder: folder,
        }
    }

    fn open_frontend(&self) -> SocketAddr {
        self.grown.http(0)
    }

    /// A key of `owner` that has not been used. Negative keys have no row.
    fn new_key(&mut self, group: &str, sign: i32) -> String {
        loop {
            self.last_row += 1;
            let key = (sign * self.last_row).to_string();
            if self.layout.owner(group, &key) == self.owner {
                return key;
            }
        }
    }

    /// Waits until both frontends serve the keys of `owner` with this `detail`.
    async fn wait_for_detail(&mut self, detail: Option<&str>) {
        let token = format!("Bearer {READER}");
        for server in self.grown.all_http() {
            until("the cluster reaches its stage", async || {
                let (key, headers) = (self.new_key("ints", 1), [("Authorization", &*token)]);
                let response = Operation::Get.send(server, "ints", &key, &headers).await;
                let result = Operation::Get.result(&response);
                let is_reached = result.status == 200 && result.detail.as_deref() == detail;
                is_reached.then_some(()).ok_or(response)
            })
            .await;
        }
    }

    /// Returns `count` keys in the state that the case names.
    async fn prepare(&mut self, case: &Case, count: usize) -> Result<Vec<String>, String> {
        let keys = (0..count).map(|_| match case.key {
            Key::Literal(key) => key.to_owned(),
            Key::TooLong => "1".repeat(513),
            Key::Missing => self.new_key(case.group, -1),
            Key::Uncached | Key::Outdated | Key::Expired => self.new_key(case.group, 1),
        });
        let keys: Vec<_> = keys.collect();
        if !matches!(case.key, Key::Outdated | Key::Expired) {
            return Ok(keys);
        }
        let mut steps = vec![Operation::Get];
        steps.extend((case.key == Key::Expired).then_some(Operation::Expire));
        for step in steps {
            for key in &keys {
                let response = step.send(self.open_frontend(), case.group, key, &[]).await;
                check_stage(case, step, &response)?;
                assert!(response.status < 300, "{case:?} {response:?}");
            }
        }
        let list = keys.join(", ");
        self.postgres
            .sql(&format!("update ints set v = 'newer' where k in ({list})"));
        Ok(keys)
    }

    /// Checks a case with every HTTP operation. An error means that it must be repeated.
    async fn run(&mut self, case: &Case) -> Result<(), String> {
        let keys = self.prepare(case, Operation::ALL.len()).await?;
        let frontend = usize::from(case.client != Client::Open);
        let (server, admin) = (
            self.grown.http(frontend),
            self.grown.frontend_admin(frontend),
        );
        let token = match case.client {
            Client::Open | Client::Anonymous => None,
            Client::Reader => Some(format!("Bearer {READER}")),
            Client::Writer => Some(format!("Bearer {WRITER}")),
        };
        let mut headers = Vec::new();
        headers.extend(token.as_deref().map(|token| ("Authorization", token)));
        headers.extend(case.cache_control.map(|value| ("Cache-Control", value)));
        let mut before = get(admin, "/metrics").await.text();
        for (operation, key) in Operation::ALL.into_iter().zip(&keys) {
            let response = operation.send(server, case.group, key, &headers).await;
            check_stage(case, operation, &response)?;
            let after = get(admin, "/metrics").await.text();
            let cell = Cell::new(case, operation, &response);
            cell.assert_result();
            cell.assert_headers();
            cell.assert_metrics(&before, &after);
            before = after;
            if operation == Operation::Get && response.status == 200 && case.key == Key::Uncached {
                let etag = (
                    "If-None-Match",
                    response.header("etag").expect("a value has an ETag"),
                );
                let headers = [&headers[..], &[etag]].concat();
                let unchanged = operation.send(server, case.group, key, &headers).await;
                check_stage(case, operation, &unchanged)?;
                assert_eq!(unchanged.status, 304, "{case:?} {unchanged:?}");
                Cell::new(case, operation, &unchanged).assert_headers();
                before = get(admin, "/metrics").await.text();
            }
            if cell.expected.status == 204 && case.key == Key::Outdated {
                let read = Operation::Get.send(self.open_frontend(), case.group, key, &[]);
                let read = read.await;
                check_stage(case, Operation::Get, &read)?;
                read.assert_value("newer");
                before = get(admin, "/metrics").await.text();
            }
        }
        Ok(())
    }

    async fn run_stage(&mut self, stage: Stage) {
        for case in CASES.iter().filter(|case| case.stage == stage) {
            let claim = format!("the cluster stays in its stage for {case:?}");
            until(&claim, async || self.run(case).await).await;
            until(&claim, async || self.run_resp(case).await).await;
        }
    }

    /// A `no-cache` read whose owner is dead does not accept the result of a load that began before it.
    async fn no_cache_ignores_an_earlier_load(&mut self, operation: Operation) {
        let (key, server) = (self.new_key("gated", 1), self.open_frontend());
        let read = || {
            let (key, headers) = (key.clone(), [("Cache-Control", "no-cache")]);
            tokio::spawn(async move { operation.send(server, "gated", &key, &headers).await })
        };
        let admin = self.grown.node_admin(self.layout.standby("gated", &key));
        let calls = async || {
            let text = get(admin, "/metrics").await.text();
            metrics::sum(&text, "gcache_node_calls_total", &["group=\"gated\""])
        };
        self.postgres.sql("insert into closed default values");
        let earlier = read();
        until("the first load has read the row", async || {
            let sleeping = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
            let count = self.postgres.sql(sleeping);
            (count != "0").then_some(()).ok_or(count)
        })
        .await;
        self.postgres
            .sql(&format!("update ints set v = 'newer' where k = {key}"));
        let (before, later) = (calls().await, read());
        until("the second read has reached the node", async || {
            (calls().await > before).then_some(()).ok_or(before)
        })
        .await;
        self.postgres.sql("delete from closed");
        assert_eq!(earlier.await.expect("no panic").status, 200);
        assert_eq!(
            operation.result(&later.await.expect("no panic")).content,
            "newer"
        );
    }
}

/// Fails if the response shows that an overloaded machine has cost a node its lease or a frontend its connection.
fn check_stage(case: &Case, operation: Operation, response: &Answer) -> Result<(), String> {
    if is_disturbed(case, &operation.result(response)) {
        return Err(format!("{operation:?}: {response:?}"));
    }
    Ok(())
}

fn is_disturbed(case: &Case, result: &KeyResult) -> bool {
    let detail = result.detail.as_deref();
    let is_other_stage = match case.stage {
        Stage::Healthy => detail.is_some() || result.status == 503,
        Stage::OwnerDead => detail == Some("isolated"),
        Stage::NoQuorum => result.content == "owner-unreachable",
    };
    is_other_stage || result.content == "outcome-unknown"
}

/// The response of one operation in one case.
#[derive(Debug)]
struct Cell<'a> {
    operation: Operation,
    response: &'a Answer,
    expected: Expected,
    case: &'a Case,
}

impl<'a> Cell<'a> {
    fn new(case: &'a Case, operation: Operation, response: &'a Answer) -> Self {
        let expected = if operation.is_read() {
            case.read
        } else {
            case.invalidation
        };
        Self {
            operation,
            response,
            expected,
            case,
        }
    }

    fn assert_result(&self) {
        let (operation, response, expected) = (self.operation, self.response, self.expected);
        let result = operation.result(response);
        assert_eq!(
            (result.status, result.detail.as_deref(), result.is_stale),
            (expected.status, expected.detail, expected.is_stale),
            "{self:?}"
        );
        if operation != Operation::Head {
            assert_eq!(result.content, expected.content, "{self:?}");
            assert!(result.message.contains(expected.message), "{self:?}");
        } else if expected.status == 200 {
            let length = expected.content.len().to_string();
            assert_eq!(
                response.header("content-length"),
                Some(&*length),
                "{self:?}"
            );
        }
        if operation.is_multi() {
            assert_eq!(response.status != 200, expected.fails_request, "{self:?}");
        }
        if operation.is_multi() && !operation.is_read() && !expected.fails_request {
            let failed = u64::from(expected.status != 204);
            assert_eq!(response.json()["failed"], failed, "{self:?}");
        }
    }

    fn assert_headers(&self) {
        let (response, expected) = (self.response, self.expected);
        let header = response.header("cache-control").unwrap_or_default();
        let has_token = matches!(self.case.client, Client::Reader | Client::Writer);
        let is_private = has_token && self.operation.is_read();
        let vary = is_private.then_some("Authorization");
        assert_eq!(response.header("vary"), vary, "{self:?}");
        assert_eq!(header.starts_with("private, "), is_private, "{self:?}");
        let directives = header.trim_start_matches("private, ");
        if self.operation.is_multi() || expected.status >= 400 {
            assert_eq!(directives, "no-store", "{self:?}");
        } else if expected.status == 200 {
            let prefix = if is_private { "" } else { "public, " };
            let age: u64 = response
                .header("age")
                .expect("a value has an Age")
                .parse()
                .expect("seconds");
            let seconds = match directives.strip_prefix(&format!("{prefix}max-age=")) {
                Some(max_age) => max_age.parse::<u64>().expect("seconds") - age,
                None => {
                    assert_eq!(directives, "no-cache", "{self:?}");
                    0
                }
            };
            assert!(seconds <= expected.reuse_seconds, "{self:?}");
            let is_full = expected.reuse_seconds == MAX_AGE_SECONDS;
            assert_eq!(seconds == MAX_AGE_SECONDS, is_full, "{self:?}");
        }
    }

    fn assert_metrics(&self, before: &str, after: &str) {
        let increase = |name: &str, labels: &[&str]| {
            metrics::sum(after, name, labels) - metrics::sum(before, name, labels)
        };
        let outcome = match self.expected.outcome {
            "hit" | "stale" | "miss" if self.operation.is_multi() => "ok",
            outcome => outcome,
        };
        let outcome = format!("outcome=\"{outcome}\"");
        let requests = increase("gcache_frontend_request_seconds_count", &[&outcome]);
        assert_eq!(requests, 1.0, "{outcome} {self:?}");
        let detail = self.expected.detail;
        let label = detail.map(|detail| format!("detail=\"{detail}\""));
        let labels: Vec<&str> = label.as_deref().into_iter().collect();
        let degraded = increase("gcache_frontend_degraded_answers_total", &labels);
        assert_eq!(degraded, f64::from(u8::from(detail.is_some())), "{self:?}");
    }
}

/// A key list is not taken for the key `delete`, and a multi-delete counts exactly its failed keys.
async fn key_lists_do_not_fail_silently(server: SocketAddr) {
    let body = br#"{"keys": [1, "07", 2, ""]}"#;
    for path in ["/v1/ints/delete", "/v1/ints/delete/?expire"] {
        let response = ask_raw(server, &request("DELETE", path, &[], body)).await;
        response.assert_problem(400, "bad-key", &["POST /v1/{group}/delete"]);
    }
    until("the valid keys are deleted", async || {
        let response = ask_raw(server, &request("POST", "/v1/ints/delete", &[], body)).await;
        let json = response.json();
        let statuses =
            [0, 1, 2, 3].map(|index| json["results"][index]["status"].as_u64().expect("a status"));
        if statuses.iter().any(|status| *status >= 500) {
            return Err(response);
        }
        assert_eq!(statuses, [204, 400, 204, 400], "{json}");
        assert_eq!(json["failed"], 2, "{json}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_treats_a_key_alike_in_every_case() {
    let mut fixture = Fixture::start().await;
    fixture.wait_for_detail(None).await;
    fixture.run_stage(Stage::Healthy).await;
    key_lists_do_not_fail_silently(fixture.open_frontend()).await;

    let leader = fixture.grown.leader().await;
    fixture.owner = (leader + 1) % 3;
    fixture.grown.kill(&[fixture.owner]);
    fixture.wait_for_detail(Some("standby")).await;
    fixture.run_stage(Stage::OwnerDead).await;
    fixture.a_partial_delete_is_an_error(leader).await;
    for operation in [Operation::Get, Operation::MultiGet] {
        fixture.no_cache_ignores_an_earlier_load(operation).await;
    }

    fixture.owner = leader;
    fixture.grown.kill(&[(leader + 2) % 3]);
    fixture.wait_for_detail(Some("isolated")).await;
    fixture.run_stage(Stage::NoQuorum).await;
}
