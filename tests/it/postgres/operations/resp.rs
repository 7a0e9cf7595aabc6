//! Runs the table of cases over RESP. Plain replies carry no marks, so the metrics show how a key was served.

use super::cases::{Case, Client, Expected, Key};
use super::client::{KeyResult, Operation};
use super::{Fixture, READER, WRITER, check_stage, is_disturbed};
use crate::testkit::http::get;
use crate::testkit::metrics;
use crate::testkit::resp::{self, Reply};

const READS: [&str; 4] = ["GET", "GCACHE.GET", "MGET", "EXISTS"];
const INVALIDATIONS: [&str; 3] = ["DEL", "UNLINK", "GCACHE.EXPIRE"];

/// The commands that make the request of a case.
fn commands(case: &Case) -> Vec<&'static str> {
    match case.cache_control {
        None => [&READS[..], &INVALIDATIONS].concat(),
        Some("only-if-cached") => vec!["TTL", "PTTL"],
        // RESP has no equivalent of `no-cache`.
        Some(_) => Vec::new(),
    }
}

impl Fixture {
    /// Checks a case with every command. An error means that it must be repeated.
    pub(super) async fn run_resp(&mut self, case: &Case) -> Result<(), String> {
        let commands = commands(case);
        if commands.is_empty() {
            return Ok(());
        }
        let keys = self.prepare(case, commands.len()).await?;
        let frontend = usize::from(case.client != Client::Open);
        let admin = self.grown.frontend_admin(frontend);
        let mut client = resp::Client::connect(self.grown.resp(frontend)).await;
        let token = match case.client {
            Client::Open | Client::Anonymous => None,
            Client::Reader => Some(READER),
            Client::Writer => Some(WRITER),
        };
        if let Some(token) = token {
            let reply = client.call(&format!("AUTH {token}")).await;
            assert_eq!(reply, Reply::simple("OK"));
        }
        let mut before = get(admin, "/metrics").await.text();
        for (command, key) in commands.into_iter().zip(&keys) {
            let bytes = resp::encode(&[command, &format!("{}:{key}", case.group)]);
            // A frontend that a saturated machine has isolated closes its connections.
            client.write(&bytes).await.map_err(|it| it.to_string())?;
            let reply = client.read().await.map_err(|it| it.to_string())?;
            let after = get(admin, "/metrics").await.text();
            let increase = |name: &str, label: &str| {
                let labels = ["protocol=\"resp\"", label];
                metrics::sum(&after, name, &labels) - metrics::sum(&before, name, &labels)
            };
            let expected = if INVALIDATIONS.contains(&command) {
                case.invalidation
            } else {
                case.read
            };
            let context = format!("{command} {key}: {reply:?} in {case:?}");
            let result = observe(&reply, increase);
            if is_disturbed(case, &result) {
                return Err(context);
            }
            assert_reply(command, &reply, &expected, &context);
            assert_eq!(result.detail.as_deref(), expected.detail, "{context}");
            let outcome = match (command, expected.outcome) {
                ("MGET" | "EXISTS", "hit" | "stale" | "miss") => "ok",
                (_, outcome) => outcome,
            };
            let outcome = format!("outcome=\"{outcome}\"");
            let requests = increase("gcache_frontend_request_seconds_count", &outcome);
            assert_eq!(requests, 1.0, "{outcome} {context}");
            before = after;
            if expected.status == 204 && case.key == Key::Outdated {
                let read = Operation::Get.send(self.open_frontend(), case.group, key, &[]);
                let read = read.await;
                check_stage(case, Operation::Get, &read)?;
                read.assert_value("newer");
            }
        }
        Ok(())
    }

    /// A delete of several keys fails if one owner is dead, although the `live` node acknowledges its key.
    pub(super) async fn a_partial_delete_is_an_error(&mut self, live: usize) {
        let (dead, lost_key) = (self.owner, self.new_key("ints", 1));
        self.owner = live;
        let live_key = self.new_key("ints", 1);
        self.owner = dead;
        let mut client = resp::Client::connect(self.grown.resp(0)).await;
        for name in INVALIDATIONS {
            let command = format!("{name} ints:{live_key} ints:{lost_key}");
            client.call(&command).await.assert_error("TRYAGAIN", "");
        }
    }
}

/// The parts of a result that show whether the cluster was in its stage.
fn observe(reply: &Reply, increase: impl Fn(&str, &str) -> f64) -> KeyResult {
    let is_counted = |detail: &&str| {
        let label = format!("detail=\"{detail}\"");
        increase("gcache_frontend_degraded_answers_total", &label) == 1.0
    };
    let details = ["standby", "last-resort", "isolated", "peek"];
    let slug = match reply {
        Reply::Error(text) => text.split([' ', ':']).nth(1),
        _ => None,
    };
    KeyResult {
        status: if reply.is_error("TRYAGAIN") { 503 } else { 200 },
        content: slug.unwrap_or_default().to_owned(),
        message: String::new(),
        detail: details.into_iter().find(is_counted).map(str::to_owned),
        is_stale: false,
    }
}

fn assert_reply(command: &str, reply: &Reply, expected: &Expected, context: &str) {
    let own_prefix = expected.content.replace('-', "").to_ascii_uppercase();
    let prefix = match (expected.status, expected.content) {
        (200 | 204, _) | (_, "no-such-key" | "not-cached") => None,
        (401, _) => Some("NOAUTH"),
        (403, _) => Some("NOPERM"),
        (503 | 504, _) => Some("TRYAGAIN"),
        _ => Some(own_prefix.as_str()),
    };
    if let Some(prefix) = prefix {
        let prefix = format!("{prefix} {}: ", expected.content);
        let has_message = format!("{reply:?}").contains(expected.message);
        assert!(reply.is_error(&prefix) && has_message, "{context}");
        return;
    }
    let has_value = expected.status == 200;
    let value = if has_value {
        Reply::bulk(expected.content)
    } else {
        Reply::Null
    };
    match command {
        "GET" => assert_eq!(*reply, value, "{context}"),
        "MGET" => assert_eq!(*reply, Reply::Array(vec![value]), "{context}"),
        "EXISTS" => assert_eq!(*reply, Reply::Integer(has_value.into()), "{context}"),
        "TTL" | "PTTL" if has_value => assert!(matches!(reply, Reply::Integer(1..)), "{context}"),
        "TTL" | "PTTL" => assert_eq!(*reply, Reply::Integer(-2), "{context}"),
        "GCACHE.GET" => {
            assert_eq!(reply.elements()[0], value, "{context}");
            let status = reply.elements()[1].text();
            let detail = status.split_once("detail=").map(|(_, detail)| detail);
            assert_eq!(detail, expected.detail, "{context}");
            assert_eq!(status.contains("ttl=-"), expected.is_stale, "{context}");
        }
        _ => assert_eq!(*reply, Reply::Integer(1), "{context}"),
    }
}
