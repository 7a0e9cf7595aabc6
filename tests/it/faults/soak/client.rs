//! An HTTP and RESP client of one frontend and group, which passes every response to the oracle.

mod resp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;

use super::groups::Group;
use super::oracle::{Invalidation, Oracle, Read, UNMARKED};
use super::plan::PLAIN_FRONTEND;
use super::report::{Kind, Report, Violation};
use crate::testkit::http::{Answer, Connection, request};
use crate::testkit::wait::PATIENCE;

/// The marks with which a response may be older than an acknowledged delete.
const DEGRADED: [&str; 3] = ["standby", "last-resort", "isolated"];

/// The statuses that overload and faults explain.
const UNAVAILABLE: [u16; 2] = [503, 504];

const NO_SUCH_KEY: &str = "urn:gcache:problem:no-such-key";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    /// Reads with `GCACHE.GET`, which returns the marks.
    Resp,
    /// Reads with `GET` and `MGET`.
    PlainResp,
}

/// The addresses of a frontend.
#[derive(Clone, Copy)]
pub(super) struct Frontend {
    pub(super) index: usize,
    pub(super) http: SocketAddr,
    pub(super) resp: SocketAddr,
}

/// What the clients of a group share.
pub(super) struct Target {
    pub(super) group: Group,
    pub(super) oracle: Mutex<Oracle>,
    pub(super) report: Arc<Report>,
}

/// The keys of a request.
pub(super) enum Keys {
    Single(u32),
    Multi(Vec<u32>),
}

impl Keys {
    pub(super) fn as_slice(&self) -> &[u32] {
        match self {
            Self::Single(key) => std::slice::from_ref(key),
            Self::Multi(keys) => keys,
        }
    }
}

#[derive(Deserialize)]
struct MultiResponse {
    results: Vec<KeyResult>,
    /// Only in the response to a multi-delete.
    failed: Option<usize>,
}

/// A result of a multi-key request, or the equivalent of a single-key response.
#[derive(Debug, Default, Deserialize)]
struct KeyResult {
    key: u32,
    status: u16,
    #[serde(default)]
    value: String,
    #[serde(default)]
    detail: String,
    problem: Option<serde_json::Value>,
    #[serde(default)]
    stale: bool,
    #[serde(skip)]
    age: Option<Duration>,
}

impl KeyResult {
    fn of_single(key: u32, answer: &Answer) -> Self {
        let age = answer.header("age").and_then(|age| age.parse().ok());
        // A hit without a valid header claims to be new.
        let age = age.or(parameter(answer.cache_status(), "hit").map(|_| 0));
        let result = Self {
            key,
            status: answer.status,
            value: answer.text(),
            problem: serde_json::from_slice(&answer.body).ok(),
            age: age.map(Duration::from_secs),
            ..Self::default()
        };
        result.with_marks(answer.cache_status())
    }

    fn with_marks(self, cache_status: &str) -> Self {
        Self {
            detail: parameter(cache_status, "detail=")
                .unwrap_or_default()
                .to_owned(),
            stale: parameter(cache_status, "ttl=").is_some_and(|ttl| ttl.starts_with('-')),
            ..self
        }
    }

    fn is_missing_row(&self) -> bool {
        let problem = self.problem.as_ref();
        self.status == 404 && problem.is_some_and(|it| it["type"] == NO_SUCH_KEY)
    }
}

/// Returns what follows `name` in a parameter of `Cache-Status`.
fn parameter<'a>(cache_status: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = cache_status.split("; ");
    parameters.find_map(|parameter| parameter.strip_prefix(name))
}

/// One request and its response.
struct Exchange {
    /// The type of request, for the report.
    call: &'static str,
    started: Duration,
    ended: Duration,
    /// Empty if the request failed as a whole.
    results: Vec<KeyResult>,
}

pub(super) struct Client {
    target: Arc<Target>,
    frontend: Frontend,
    connection: Option<Connection>,
    resp_connection: Option<crate::testkit::resp::Client>,
}

impl Client {
    pub(super) fn new(target: &Arc<Target>, frontend: Frontend) -> Self {
        Self {
            target: Arc::clone(target),
            frontend,
            connection: None,
            resp_connection: None,
        }
    }

    /// Reads and checks keys. Returns how many of them failed.
    pub(super) async fn read(&mut self, keys: &Keys, protocol: Protocol) -> u64 {
        let exchange = match (protocol, keys) {
            (Protocol::Http, Keys::Single(key)) => self.single("GET", *key, "").await,
            (Protocol::Http, Keys::Multi(keys)) => self.multi("multi-get", keys, "").await,
            (Protocol::Resp, _) => self.marked_read(keys.as_slice()).await,
            (Protocol::PlainResp, _) => self.plain_read(keys).await,
        };
        let mut answered = 0;
        for result in &exchange.results {
            self.check_result(&exchange, result);
            answered += u64::from(!UNAVAILABLE.contains(&result.status));
        }
        self.target
            .report
            .count(|counts| *counts.calls.entry(exchange.call).or_default() += answered);
        keys.as_slice().len() as u64 - answered
    }

    fn check_result(&self, exchange: &Exchange, result: &KeyResult) {
        if result.status == 200 {
            self.check_value(exchange, result);
        } else if result.is_missing_row() {
            if result.key < self.target.group.rows {
                self.violation(exchange.call, Kind::WrongValue, &format!("{result:?}"));
            }
        } else if !UNAVAILABLE.contains(&result.status) {
            self.violation(exchange.call, Kind::BadResponse, &format!("{result:?}"));
        }
    }

    /// Invalidates keys whose rows have `version`. Returns the keys that must be retried.
    pub(super) async fn invalidate(
        &mut self,
        keys: &Keys,
        version: u64,
        how: Invalidation,
        protocol: Protocol,
    ) -> Vec<u32> {
        let query = if how == Invalidation::Expire {
            "?expire"
        } else {
            ""
        };
        let exchange = match keys {
            _ if protocol != Protocol::Http => {
                self.resp_invalidate(keys.as_slice(), version, how).await
            }
            Keys::Single(key) => self.single("DELETE", *key, query).await,
            Keys::Multi(keys) => {
                self.multi("multi-delete", keys, &format!("/delete{query}"))
                    .await
            }
        };
        let Target { oracle, report, .. } = &*self.target;
        let mut pending = keys.as_slice().to_vec();
        for result in &exchange.results {
            if result.status == 204 {
                oracle
                    .lock()
                    .acknowledge(result.key, version, how, exchange.ended);
                report.count(|counts| {
                    *counts.invalidations.entry(how).or_default() += 1;
                    *counts.calls.entry(exchange.call).or_default() += 1;
                });
                pending.retain(|key| *key != result.key);
            } else if !UNAVAILABLE.contains(&result.status) {
                self.violation(exchange.call, Kind::BadResponse, &format!("{result:?}"));
            }
        }
        pending
    }

    fn check_value(&self, exchange: &Exchange, result: &KeyResult) {
        let Target {
            group,
            oracle,
            report,
        } = &*self.target;
        let Some(row) = group.parse(result.key, &result.value) else {
            let KeyResult { key, value, .. } = result;
            let message = format!("key {key} has {} bytes: {value:.80}", value.len());
            return self.violation(exchange.call, Kind::WrongValue, &message);
        };
        let read = Read {
            key: result.key,
            started: exchange.started,
            ended: exchange.ended,
            version: row.version,
            load_id: row.loaded_unix,
            loaded: report.clock.convert_unix(row.loaded_unix),
            detail: &result.detail,
            is_stale: result.stale,
            age: result.age,
        };
        let violations = oracle.lock().check(&read);
        for Violation { kind, message } in violations {
            let server = if row.is_from_replica {
                "a replica"
            } else {
                "the primary"
            };
            self.violation(
                exchange.call,
                kind,
                &format!("{message}, loaded from {server}"),
            );
        }
        report.count(|counts| {
            counts.reads += 1;
            if !read.detail.is_empty() {
                *counts.details.entry(result.detail.clone()).or_default() += 1;
            }
            if read.detail == "hot" && self.frontend.index == PLAIN_FRONTEND {
                *counts.local_hits.entry(exchange.call).or_default() += 1;
            }
            if !DEGRADED.contains(&read.detail) && read.detail != UNMARKED {
                *counts.strict_reads.entry(group.name).or_default() += 1;
            }
            if row.is_from_replica {
                counts.replica_reads += 1;
            } else {
                counts.last_primary_load = counts.last_primary_load.max(read.loaded);
            }
        });
    }

    async fn single(&mut self, method: &'static str, key: u32, query: &str) -> Exchange {
        let path = format!("/v1/{}/{key}{query}", self.target.group.name);
        let (mut exchange, answer) = self.send(method, &request(method, &path, &[], b"")).await;
        exchange
            .results
            .extend(answer.map(|answer| KeyResult::of_single(key, &answer)));
        exchange
    }

    async fn multi(&mut self, call: &'static str, keys: &[u32], suffix: &str) -> Exchange {
        let path = format!("/v1/{}{suffix}", self.target.group.name);
        let body = format!("{{\"keys\":{keys:?}}}");
        let (mut exchange, answer) = self
            .send(call, &request("POST", &path, &[], body.as_bytes()))
            .await;
        let Some(answer) = answer.filter(|answer| !UNAVAILABLE.contains(&answer.status)) else {
            return exchange;
        };
        let has_all_keys = |response: &MultiResponse| {
            let answered = response.results.iter().map(|result| &result.key);
            answer.status == 200 && answered.eq(keys)
        };
        let response = serde_json::from_slice::<MultiResponse>(&answer.body).ok();
        let Some(MultiResponse { results, failed }) = response.filter(has_all_keys) else {
            self.violation(
                call,
                Kind::BadResponse,
                &format!("keys {keys:?}: {answer:?}"),
            );
            return exchange;
        };
        let failures = results.iter().filter(|result| result.status != 204);
        if call == "multi-delete" && failed != Some(failures.count()) {
            self.violation(
                call,
                Kind::BadResponse,
                &format!("wrong failure count: {answer:?}"),
            );
        }
        exchange.results = results;
        exchange
    }

    /// Returns no response if the connection fails, as it does while the frontend restarts.
    async fn send(&mut self, call: &'static str, request: &[u8]) -> (Exchange, Option<Answer>) {
        let clock = self.target.report.clock;
        let (connection, frontend) = (self.connection.take(), self.frontend.http);
        let started = clock.now();
        let outcome = tokio::time::timeout(PATIENCE, async move {
            let mut connection = match connection {
                Some(open) => open,
                None => Connection::open(frontend).await?,
            };
            connection.send(request).await?;
            let answer = connection.answer().await?;
            std::io::Result::Ok((connection, answer))
        })
        .await;
        let exchange = Exchange {
            call,
            started,
            ended: clock.now(),
            results: Vec::new(),
        };
        if outcome.is_err() {
            self.violation(
                call,
                Kind::BadResponse,
                &format!("no response within {PATIENCE:?}"),
            );
        }
        let (connection, answer) = outcome.ok().and_then(Result::ok).unzip();
        self.connection = connection;
        (exchange, answer)
    }

    fn violation(&self, call: &'static str, kind: Kind, what: &str) {
        let message = format!(
            "{} at {}: {what}",
            self.target.group.name,
            self.frontend.http.ip()
        );
        self.target
            .report
            .violation(call, Violation::new(kind, message));
    }
}
