//! The soak client's requests over RESP. Replies are converted to the results of the equivalent HTTP requests.

use std::io;
use std::time::Duration;

use super::super::oracle::{Invalidation, UNMARKED};
use super::super::report::Kind;
use super::{Client, DEGRADED, Exchange, KeyResult, Keys};
use crate::testkit::resp::{self, Reply, encode_all};
use crate::testkit::wait::PATIENCE;

/// The errors that overload and faults explain.
const UNAVAILABLE: [&str; 3] = ["TRYAGAIN", "LOADING", "OVERLOADED overloaded:"];

impl Client {
    /// Reads with `GET` or `MGET`.
    pub(super) async fn plain_read(&mut self, keys: &Keys) -> Exchange {
        let call = match keys {
            Keys::Single(_) => "RESP GET",
            Keys::Multi(_) => "RESP MGET",
        };
        let command = self.command(call, keys.as_slice());
        let (mut exchange, replies) = self.pipeline(call, &[command]).await;
        exchange.results = match (keys, &replies[..]) {
            (_, []) => Vec::new(),
            (Keys::Single(key), [reply]) => vec![plain_result(*key, reply)],
            (Keys::Multi(keys), [Reply::Array(values)])
                if values.len() == keys.len() && !values.iter().any(|it| it.is_error("")) =>
            {
                let pairs = keys.iter().zip(values);
                pairs
                    .map(|(key, value)| plain_result(*key, value))
                    .collect()
            }
            (_, [reply, ..]) => vec![failure(keys.as_slice()[0], reply)],
        };
        exchange
    }

    /// Reads with a pipeline of one `GCACHE.GET` per key.
    pub(super) async fn marked_read(&mut self, keys: &[u32]) -> Exchange {
        let call = "RESP GCACHE.GET";
        let commands: Vec<_> = keys.iter().map(|key| self.command(call, &[*key])).collect();
        let (mut exchange, replies) = self.pipeline(call, &commands).await;
        let pairs = keys.iter().zip(&replies);
        exchange.results = pairs
            .map(|(key, reply)| marked_result(*key, reply))
            .collect();
        exchange
    }

    /// Invalidates keys whose rows have `version`. A delete is followed by reads of its first key in the same pipeline.
    pub(super) async fn resp_invalidate(
        &mut self,
        keys: &[u32],
        version: u64,
        how: Invalidation,
    ) -> Exchange {
        let (call, reads) = if how == Invalidation::Expire {
            ("RESP GCACHE.EXPIRE", &[][..])
        } else {
            ("RESP DEL", &["RESP GET", "RESP GCACHE.GET"][..])
        };
        let mut commands = vec![self.command(call, keys)];
        commands.extend(reads.iter().map(|read| self.command(read, &keys[..1])));
        let (mut exchange, replies) = self.pipeline(call, &commands).await;
        match &replies[..] {
            [] => {}
            [Reply::Integer(count), reads @ ..] if usize::try_from(*count) == Ok(keys.len()) => {
                if let [plain, marked] = reads {
                    let results = [plain_result(keys[0], plain), marked_result(keys[0], marked)];
                    self.check_reads_behind_delete(&exchange, &results, version);
                }
                let acknowledged = |key: &u32| result(*key, 204);
                exchange.results = keys.iter().map(acknowledged).collect();
            }
            [reply, ..] => exchange.results = vec![failure(keys[0], reply)],
        }
        exchange
    }

    /// The oracle does not require the new version here, because the reads were sent before the acknowledgment.
    fn check_reads_behind_delete(
        &self,
        exchange: &Exchange,
        results: &[KeyResult; 2],
        version: u64,
    ) {
        for result in results {
            self.check_result(exchange, result);
        }
        // Both reads start at the same time, so the marks of the second show how the plain GET was served.
        let is_served = results.iter().all(|result| result.status == 200);
        if !is_served || DEGRADED.contains(&results[1].detail.as_str()) {
            return;
        }
        for KeyResult { key, value, .. } in results {
            let row = self.target.group.parse(*key, value);
            if row.is_some_and(|row| row.version < version) {
                let message =
                    format!("the read behind the delete of version {version} has {value:.80}");
                self.violation(exchange.call, Kind::StaleAfterDelete, &message);
            }
        }
        self.target
            .report
            .count(|counts| counts.reads_behind_deletes += 1);
    }

    fn command(&self, call: &str, keys: &[u32]) -> String {
        let group = self.target.group.name;
        let keys: String = keys.iter().map(|key| format!(" {group}:{key}")).collect();
        format!("{}{keys}", call.trim_start_matches("RESP "))
    }

    /// Returns one reply per command, or none if the connection fails, as it does while the frontend restarts.
    async fn pipeline(
        &mut self,
        call: &'static str,
        commands: &[String],
    ) -> (Exchange, Vec<Reply>) {
        let clock = self.target.report.clock;
        let (connection, frontend) = (self.resp_connection.take(), self.frontend.resp);
        let started = clock.now();
        let outcome = tokio::time::timeout(PATIENCE, async move {
            let mut connection = match connection {
                Some(open) => open,
                None => resp::Client::open(frontend).await?,
            };
            connection.write(&encode_all(commands)).await?;
            let mut replies = Vec::new();
            for _ in commands {
                replies.push(connection.read().await?);
            }
            io::Result::Ok((connection, replies))
        })
        .await;
        let exchange = Exchange {
            call,
            started,
            ended: clock.now(),
            results: Vec::new(),
        };
        match outcome {
            Ok(Ok((connection, replies))) => {
                self.resp_connection = Some(connection);
                return (exchange, replies);
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                self.violation(call, Kind::BadResponse, &error.to_string());
            }
            Ok(Err(_)) => {}
            Err(_) => {
                let message = format!("no reply within {PATIENCE:?}");
                self.violation(call, Kind::BadResponse, &message);
            }
        }
        (exchange, Vec::new())
    }
}

fn result(key: u32, status: u16) -> KeyResult {
    KeyResult {
        key,
        status,
        ..KeyResult::default()
    }
}

/// The result for an error or a reply of the wrong type. Only status 503 is acceptable.
fn failure(key: u32, reply: &Reply) -> KeyResult {
    let is_unavailable = UNAVAILABLE.iter().any(|prefix| reply.is_error(prefix));
    KeyResult {
        value: format!("{reply:?}"),
        ..result(key, if is_unavailable { 503 } else { 500 })
    }
}

fn plain_result(key: u32, reply: &Reply) -> KeyResult {
    match reply {
        Reply::Bulk(_) => KeyResult {
            value: reply.text(),
            detail: UNMARKED.into(),
            stale: true,
            ..result(key, 200)
        },
        Reply::Null => KeyResult {
            problem: Some(serde_json::json!({ "type": super::NO_SUCH_KEY })),
            ..result(key, 404)
        },
        _ => failure(key, reply),
    }
}

fn marked_result(key: u32, reply: &Reply) -> KeyResult {
    let Reply::Array(elements) = reply else {
        return failure(key, reply);
    };
    let [
        value @ (Reply::Bulk(_) | Reply::Null),
        status @ Reply::Bulk(_),
        Reply::Integer(age @ 0..),
    ] = &elements[..]
    else {
        return failure(key, reply);
    };
    KeyResult {
        age: Some(Duration::from_secs(age.unsigned_abs())),
        ..plain_result(key, value).with_marks(&status.text())
    }
}

#[test]
fn an_old_row_behind_a_delete_is_caught_unless_it_is_marked() {
    use std::sync::Arc;

    use super::super::groups::COLD;
    use super::super::oracle::Oracle;
    use super::super::report::Report;
    use super::{Frontend, Target};

    let address = ([127, 0, 0, 1], 0).into();
    let frontend = Frontend {
        index: 0,
        http: address,
        resp: address,
    };
    let now_us = gcache_runtime::clock::unix_ms() * 1000;
    let value = |version| Reply::bulk(format!("cold:0:{version}:{now_us}:f:{}", "a".repeat(128)));
    for (plain, marked, status, is_caught) in [
        (1, 1, "gcache; hit", false),
        (0, 1, "gcache; hit", true),
        (1, 0, "gcache; hit; detail=hot", true),
        (0, 0, "gcache; hit; detail=standby", false),
    ] {
        let target = Arc::new(Target {
            group: COLD,
            oracle: Oracle::new(COLD).into(),
            report: Arc::new(Report::new()),
        });
        let version = target.oracle.lock().begin_write(&[0]);
        let exchange = Exchange {
            call: "RESP DEL",
            started: Duration::ZERO,
            ended: Duration::ZERO,
            results: Vec::new(),
        };
        let marked = Reply::Array(vec![value(marked), Reply::bulk(status), Reply::Integer(0)]);
        let results = [plain_result(0, &value(plain)), marked_result(0, &marked)];
        Client::new(&target, frontend).check_reads_behind_delete(&exchange, &results, version);
        let found: Vec<_> = target.report.violations().into_keys().collect();
        let expected = is_caught.then_some((Kind::StaleAfterDelete, "RESP DEL"));
        assert_eq!(found, expected.as_slice(), "{results:?}");
    }
}
