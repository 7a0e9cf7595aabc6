//! The name, type, labels and description of every metric, in one file per component. Pure.
//!
//! A registry accepts only these metrics. `gcache metrics --list` prints them, docs/reference/metrics.md is generated
//! from them, and the dashboards are checked against them.

mod cache;
mod changes;
mod consensus;
mod experiment;
mod frontend;
mod node;
mod origin;
mod process;
mod proxy;
mod security;

use std::fmt;

/// The definition of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// `gcache_<component>_<thing>_<unit>[_total]`, or a standard Prometheus `process_…` name.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The labels other than `node`, which names the process.
    pub labels: &'static [Label],
    /// The description, without a final period. May contain Markdown code spans.
    pub meaning: &'static str,
}

/// The type of a metric, including a histogram's bucket layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A monotonic integer counter.
    Counter,
    /// A gauge.
    Gauge,
    /// A counter of fractional seconds.
    Seconds,
    /// Durations from 5 µs to 10 s.
    Latency,
    /// Durations from 0.5 ms to 5 s, in only eight buckets to limit the number of per-group series.
    Coarse,
    /// Durations from a second to a day.
    Ages,
    /// Batch sizes from 1 to 1024.
    Batch,
}

/// The definition of a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    /// The label's name.
    pub name: &'static str,
    /// The allowed values.
    pub values: Values,
}

/// The values of a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// A fixed set of values.
    These(&'static [&'static str]),
    /// Values determined at run time, with their description. Never keys or other client input.
    Any(&'static str),
}

/// The metrics of one component.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// The section title in the documentation.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "a test generates the documentation")
    )]
    pub title: &'static str,
    /// The section's introduction; may be empty.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "a test generates the documentation")
    )]
    pub about: &'static str,
    /// The metric definitions.
    pub metrics: &'static [Metric],
}

/// The label of per-group metrics.
const GROUP: Label = any("group", "cache group name");

/// The label that separates same-zone from cross-zone traffic.
const ZONE: Label = one_of("zone", &["same", "other"]);

/// The last label of metrics that count both client protocols. HTTP series omit it.
const PROTOCOL: Label = one_of("protocol", &["resp"]);

/// The label for the cause of a load.
const LOAD_KIND: Label = one_of("kind", &["miss", "refresh"]);

const fn one_of(name: &'static str, values: &'static [&'static str]) -> Label {
    let values = Values::These(values);
    Label { name, values }
}

const fn any(name: &'static str, description: &'static str) -> Label {
    let values = Values::Any(description);
    Label { name, values }
}

const fn metric(
    kind: Kind,
    name: &'static str,
    labels: &'static [Label],
    meaning: &'static str,
) -> Metric {
    Metric {
        name,
        kind,
        labels,
        meaning,
    }
}

const fn counter(name: &'static str, labels: &'static [Label], meaning: &'static str) -> Metric {
    metric(Kind::Counter, name, labels, meaning)
}

const fn gauge(name: &'static str, labels: &'static [Label], meaning: &'static str) -> Metric {
    metric(Kind::Gauge, name, labels, meaning)
}

const fn latency(name: &'static str, labels: &'static [Label], meaning: &'static str) -> Metric {
    metric(Kind::Latency, name, labels, meaning)
}

const fn batch(name: &'static str, labels: &'static [Label], meaning: &'static str) -> Metric {
    metric(Kind::Batch, name, labels, meaning)
}

/// The components, roughly in the order of the request path.
pub(crate) const COMPONENTS: &[Part] = &[
    frontend::PART,
    node::PART,
    cache::PART,
    origin::PART,
    consensus::PART,
    security::PART,
    process::PART,
    experiment::PART,
    changes::PART,
    proxy::PART,
];

/// The values of the `method` label: every method on the gRPC port, followed by `other` for health checks and
/// reflection.
pub const GRPC_METHODS: &[&str] = &[
    "AddUsage",
    "CheckGroups",
    "Commit",
    "Demand",
    "Derive",
    "Enter",
    "Explain",
    "Feed",
    "Followers",
    "Get",
    "GetChangedRows",
    "GetRefusals",
    "GetStatementCost",
    "GetStatus",
    "GetUsage",
    "HandOver",
    "Learn",
    "Lease",
    "PeekVersions",
    "Pipeline",
    "Reach",
    "Remove",
    "Renew",
    "Settle",
    "Status",
    "Subscribe",
    "Sync",
    "Transfer",
    "Verify",
    "Watch",
    "other",
];

pub(super) fn parts() -> impl Iterator<Item = &'static Part> {
    COMPONENTS.iter()
}

/// All metrics.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    parts().flat_map(|part| part.metrics)
}

/// Looks up a metric by name.
#[must_use]
pub(crate) fn find(name: &str) -> Option<&'static Metric> {
    all().find(|metric| metric.name == name)
}

impl Kind {
    /// The histogram kinds.
    pub(crate) const HISTOGRAMS: [Self; 4] = [Self::Latency, Self::Coarse, Self::Ages, Self::Batch];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Counter | Self::Seconds => "counter",
            Self::Gauge => "gauge",
            Self::Latency | Self::Coarse | Self::Ages | Self::Batch => "histogram",
        })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.values {
            Values::These(values) => write!(f, "{}={}", self.name, values.join("|")),
            Values::Any(description) => write!(f, "{}: {description}", self.name),
        }
    }
}

impl Metric {
    /// The unit, which is the last word of the name before any `_total`.
    #[must_use]
    pub fn unit(&self) -> &'static str {
        let core = self.name.strip_suffix("_total").unwrap_or(self.name);
        core.rsplit('_').next().unwrap_or(core)
    }

    /// The description as a sentence without backticks, for the Prometheus help text.
    #[must_use]
    pub fn help(&self) -> String {
        let text = self.meaning.replace('`', "");
        let mut chars = text.chars();
        let first = chars.next().map(|first| first.to_uppercase());
        let first = first.map(String::from_iter).unwrap_or_default();
        format!("{first}{}.", chars.as_str())
    }

    /// Checks the labels of a series. Only `protocol` is optional.
    ///
    /// # Errors
    /// A label is missing, unexpected or out of order, or has a value outside its fixed set.
    pub fn takes(&self, actual: &[(&'static str, &str)]) -> Result<(), String> {
        let names = |labels: &mut dyn Iterator<Item = &'static str>| {
            let labels: Vec<&str> = labels.collect();
            labels.join(", ")
        };
        let required = self.labels.strip_suffix(&[PROTOCOL]);
        let labels = required
            .filter(|labels| labels.len() == actual.len())
            .unwrap_or(self.labels);
        let expected = names(&mut labels.iter().map(|label| label.name));
        let found = names(&mut actual.iter().map(|(name, _)| *name));
        if expected != found {
            return Err(format!("its labels are ({expected}), not ({found})"));
        }
        for (label, (name, value)) in labels.iter().zip(actual) {
            if let Values::These(values) = label.values
                && !values.contains(value)
            {
                return Err(format!(
                    "{name} is {value:?}, which is not an allowed value"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_descriptions_are_phrases() {
        let names: BTreeSet<&str> = all().map(|metric| metric.name).collect();
        assert_eq!(names.len(), all().count());
        for metric in all() {
            let text = metric.meaning;
            assert!(!text.ends_with('.') && !text.contains('\n'), "{text}");
            let is_total = metric.name.ends_with("_total");
            assert_eq!(
                is_total,
                metric.kind.to_string() == "counter",
                "{}",
                metric.name
            );
        }
    }

    #[test]
    fn labels_are_checked_by_name_order_and_value() {
        let metric = find("gcache_origin_refused_keys_total").unwrap();
        let valid = [("group", "a"), ("limit", "miss_queue")];
        assert_eq!(metric.takes(&valid), Ok(()));
        for (actual, message) in [
            (&valid[..1], "not (group)"),
            (&[valid[1], valid[0]][..], "not (limit, group)"),
            (&[valid[0], ("limit", "luck")][..], "limit is \"luck\""),
        ] {
            let reason = metric.takes(actual).unwrap_err();
            assert!(reason.contains(message), "{reason}");
        }
    }

    #[test]
    fn the_protocol_label_is_optional() {
        let metric = find("gcache_frontend_requests_total").unwrap();
        let (class, resp) = (("class", "2xx"), ("protocol", "resp"));
        assert_eq!(metric.takes(&[class]), Ok(()));
        assert_eq!(metric.takes(&[class, resp]), Ok(()));
        for actual in [&[][..], &[resp], &[class, ("protocol", "http")]] {
            assert!(metric.takes(actual).is_err(), "{actual:?}");
        }
    }

    #[test]
    fn the_help_is_a_sentence() {
        let metric = find("gcache_pipeline_reachable_peers").unwrap();
        assert_eq!(
            metric.help(),
            "1 if the peer node responds to pings, otherwise 0."
        );
        assert_eq!(metric.unit(), "peers");
    }
}
