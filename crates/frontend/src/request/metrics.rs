//! Frontend request metrics.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use metrics::{Counter, Gauge};

use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_rpc::proto::{Answer, Status, Via};
use gcache_runtime::metrics::{ByGroup, Histogram, Registry};

/// The protocol in which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Resp,
}

impl Protocol {
    /// Appends the protocol's label. HTTP has none, because the labels of released series cannot change.
    fn labels<'a>(self, labels: &[(&'static str, &'a str)]) -> Vec<(&'static str, &'a str)> {
        let mut labels = labels.to_vec();
        if self == Self::Resp {
            labels.push(("protocol", "resp"));
        }
        labels
    }

    /// Registers the gauge of the protocol's open connections.
    pub(crate) fn connections(self, registry: &Registry) -> Gauge {
        registry.gauge("gcache_frontend_connections", &self.labels(&[]))
    }
}

/// The `op` label of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// Reads one key.
    Get,
    /// Reads multiple keys.
    GetMany,
    /// Deletes one key.
    Delete,
    /// Expires one key.
    Expire,
    /// Deletes or expires multiple keys.
    DeleteMany,
    /// Any request without keys, such as a health check.
    Other,
}

/// The `outcome` label of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A value or "no such key" from the cache.
    Hit,
    /// An expired value.
    Stale,
    /// A value or "no such key" after a load.
    Miss,
    /// Any other success.
    Ok,
    /// An origin failure, a node failure or overload.
    Failed,
    /// A client error.
    Refused,
}

/// The metric labels of a request. Every request that gets a response is counted exactly once.
pub(crate) struct RequestLabels {
    pub(crate) op: Op,
    pub(crate) outcome: Outcome,
    /// The group of a get.
    pub(crate) group: Option<Arc<CacheGroup>>,
}

impl Op {
    const ALL: [(Self, &'static str); 6] = [
        (Self::Get, "get"),
        (Self::GetMany, "get_many"),
        (Self::Delete, "delete"),
        (Self::Expire, "expire"),
        (Self::DeleteMany, "delete_many"),
        (Self::Other, "other"),
    ];
}

impl Outcome {
    const ALL: [(Self, &'static str); 6] = [
        (Self::Hit, "hit"),
        (Self::Stale, "stale"),
        (Self::Miss, "miss"),
        (Self::Ok, "ok"),
        (Self::Failed, "failed"),
        (Self::Refused, "refused"),
    ];

    /// Classifies a node's response to a lookup.
    pub(crate) fn from_response(response: &Answer) -> Self {
        match (response.status(), response.via()) {
            (Status::Ok | Status::Absent, Via::Hit) => Self::Hit,
            (Status::Ok | Status::Absent, Via::Stale | Via::StaleIfError) => Self::Stale,
            (Status::Ok | Status::Absent, Via::Miss | Via::Expired) => Self::Miss,
            (Status::NoSuchGroup | Status::BadKey | Status::NotCached, _) => Self::Refused,
            _ => Self::Failed,
        }
    }

    /// Classifies a response without a value by its HTTP status.
    pub(crate) fn from_status(status: StatusCode) -> Self {
        match status.as_u16() {
            500.. => Self::Failed,
            400..500 => Self::Refused,
            _ => Self::Ok,
        }
    }

    /// Merges a key's outcome into the outcome of a multi-key request. The worst outcome wins.
    pub(crate) fn with_key(self, key: Self) -> Self {
        match (self, key) {
            (Self::Failed, _) | (_, Self::Failed) => Self::Failed,
            (Self::Refused, _) | (_, Self::Refused) => Self::Refused,
            _ => Self::Ok,
        }
    }

    /// Whether this outcome is possible for `op`.
    fn applies_to(self, op: Op) -> bool {
        match self {
            Self::Hit | Self::Stale | Self::Miss => op == Op::Get,
            Self::Ok => op != Op::Get,
            Self::Failed | Self::Refused => true,
        }
    }
}

/// Status classes, from 1xx.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The `Cache-Status` details that indicate a degraded response.
pub(crate) const DETAILS: [&str; 7] = [
    "isolated",
    "last-resort",
    "standby",
    "peek",
    "stale-if-error",
    "replica",
    "behind",
];

/// The histograms of one operation, by outcome.
type ByOutcome = [Option<Histogram>; Outcome::ALL.len()];

/// Request counts and latencies, by operation, outcome and status class.
pub(crate) struct Metrics {
    registry: Registry,
    protocol: Protocol,
    by_class: [Counter; CLASSES.len()],
    seconds: [ByOutcome; Op::ALL.len()],
    by_group: ByGroup<Histogram>,
    degraded: [Counter; DETAILS.len()],
    sent_bytes: Counter,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry, protocol: Protocol) -> Self {
        let counter = |name, labels: &[(&'static str, &str)]| {
            registry.counter(name, &protocol.labels(labels))
        };
        let histograms_for_op = |(op, label): (Op, &'static str)| {
            Outcome::ALL.map(|(outcome, outcome_label)| {
                let labels = protocol.labels(&[("op", label), ("outcome", outcome_label)]);
                let seconds = || registry.histogram("gcache_frontend_request_seconds", &labels);
                outcome.applies_to(op).then(seconds)
            })
        };
        Self {
            registry: registry.clone(),
            protocol,
            by_class: CLASSES
                .map(|class| counter("gcache_frontend_requests_total", &[("class", class)])),
            seconds: Op::ALL.map(histograms_for_op),
            by_group: ByGroup::default(),
            degraded: DETAILS.map(|detail| {
                let labels = [("detail", detail)];
                counter("gcache_frontend_degraded_answers_total", &labels)
            }),
            sent_bytes: counter("gcache_frontend_sent_bytes_total", &[]),
        }
    }

    /// Restricts the exported per-group series to the groups in `view`.
    pub(super) fn show_groups(&self, view: &View) {
        self.registry.show_groups(view);
    }

    pub(super) fn count(
        &self,
        request: &RequestLabels,
        status: u16,
        sent_bytes: u64,
        elapsed: Duration,
    ) {
        self.count_many(1, request, status, sent_bytes, elapsed);
    }

    /// Counts `requests` that had the same result and latency, with a total of `sent_bytes`.
    #[inline]
    pub(crate) fn count_many(
        &self,
        requests: u64,
        request: &RequestLabels,
        status: u16,
        sent_bytes: u64,
        elapsed: Duration,
    ) {
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        self.by_class[class].increment(requests);
        // The discriminants are the indexes in ALL, which a test checks.
        if let Some(seconds) = &self.seconds[request.op as usize][request.outcome as usize] {
            seconds.record_many(elapsed, requests);
        }
        if let Some(group) = &request.group {
            let register = |name: &str| {
                let labels = self.protocol.labels(&[("group", name)]);
                let name = "gcache_frontend_group_request_seconds";
                self.registry.histogram(name, &labels)
            };
            self.by_group.with_group(group, register, |seconds| {
                seconds.record_many(elapsed, requests)
            });
        }
        self.sent_bytes.increment(sent_bytes);
    }

    /// Counts a request that could not be parsed, as a 4xx without an operation or a latency.
    pub(crate) fn unreadable(&self) {
        self.by_class[CLASSES.len() - 2].increment(1);
    }

    /// Counts a degraded response by its `Cache-Status` detail.
    pub(super) fn degraded(&self, detail: &str) {
        let counter = DETAILS.iter().zip(&self.degraded);
        let mut counter = counter.filter(|(name, _)| **name == detail);
        if let Some((_, counter)) = counter.next() {
            counter.increment(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_runtime::metrics::sample::{self, Sample};

    #[test]
    fn every_label_value_has_its_own_index() {
        for (index, (op, _)) in Op::ALL.iter().enumerate() {
            assert_eq!(*op as usize, index);
        }
        for (index, (outcome, _)) in Outcome::ALL.iter().enumerate() {
            assert_eq!(*outcome as usize, index);
        }
    }

    fn series(registry: &Registry) -> Vec<Sample> {
        sample::parse(&registry.render()).collect()
    }

    fn count_a_hit(registry: &Registry, protocol: Protocol) {
        let request = RequestLabels {
            op: Op::Get,
            outcome: Outcome::Hit,
            group: None,
        };
        let metrics = Metrics::register(registry, protocol);
        metrics.count(&request, 200, 7, Duration::from_millis(1));
        metrics.degraded("standby");
        protocol.connections(registry).set(1.0);
    }

    #[test]
    fn resp_has_the_series_of_http_with_one_more_label_and_leaves_them_unchanged() {
        let registry = Registry::new();
        count_a_hit(&registry, Protocol::Http);
        let http = series(&registry);
        assert!(http.iter().any(|sample| sample.value == 7.0));
        assert!(
            http.iter()
                .all(|sample| sample.label("protocol").is_empty())
        );

        count_a_hit(&registry, Protocol::Resp);
        let mut both = series(&registry);
        assert_eq!(both.len(), 2 * http.len());
        for sample in &mut both {
            sample
                .labels
                .retain(|(name, value)| name != "protocol" || value != "resp");
        }
        for sample in &http {
            let copies = both.iter().filter(|other| *other == sample);
            assert_eq!(copies.count(), 2, "{sample:?}");
        }
    }

    #[test]
    fn responses_are_counted_by_status() {
        for (status, outcome) in [
            (204, Outcome::Ok),
            (413, Outcome::Refused),
            (503, Outcome::Failed),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(Outcome::from_status(status), outcome);
        }
    }
}
