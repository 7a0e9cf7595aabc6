//! Where components register what they count, and how it is shown to Prometheus.
//!
//! No statics: a role makes a [`Registry`] and hands it to its components, each of which owns a cloneable
//! struct of handles. In `dev` several roles share one exposition; each has a registry of its own with a
//! `node` label, made with [`Registry::labelled`].
//!
//! - `catalogue`: every metric with its type, its labels and its meaning. What is not in it cannot be registered.
//! - `histogram`: distributions and totals of seconds, cheap enough for the hit path; `text` shows them.
//! - `by_group`: handles for each cache group; `gone` leaves out those that were removed.
//! - `sample`: parses the metrics of other processes.

mod by_group;
pub mod catalogue;
mod gone;
mod histogram;
pub mod page;
pub(crate) mod sample;
mod text;

use std::sync::Arc;

use metrics::{Counter, Gauge, Key, KeyName, Level, Metadata, Recorder, SharedString};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use parking_lot::Mutex;

pub use self::by_group::ByGroup;
use self::catalogue::{Kind, Metric};
use self::gone::Groups;
pub use self::histogram::{Histogram, SecondsTotal};
use self::text::Families;
use crate::topology::view::View;

/// Calls of a node, by group and outcome. Named here, as are the three below, because operators' commands
/// read it too.
pub const NODE_CALLS: &str = "gcache_node_calls_total";

/// Calls that a node rejected because of a limit. Counted by the read path and by the gRPC port.
pub(crate) const NODE_REFUSED_CALLS: &str = "gcache_node_refused_calls_total";

/// Charged to a node's entries.
pub const CACHE_MEMORY: &str = "gcache_cache_memory_bytes";

/// A node's entries.
pub const CACHE_ENTRIES: &str = "gcache_cache_entries";

/// Keys that a node asked of the origin.
pub const LOADED_KEYS: &str = "gcache_origin_loaded_keys_total";

/// A label and its value.
type LabelPair = (&'static str, String);

/// Brings gauges up to date before they are shown. False once there is nothing to show any more: then it is not
/// asked again.
type Look = Box<dyn Fn() -> bool + Send>;

/// Hands out metric handles. Clones and labelled copies feed the same exposition.
#[derive(Clone)]
pub struct Registry {
    recorder: Arc<PrometheusRecorder>,
    handle: PrometheusHandle,
    families: Arc<Families>,
    looks: Arc<Mutex<Vec<Look>>>,
    groups: Arc<Groups>,
    labels: Vec<LabelPair>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry")
            .field("labels", &self.labels)
            .finish_non_exhaustive()
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self::new()
    }
}

impl Registry {
    /// An empty exposition.
    #[must_use]
    pub fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        Self {
            handle: recorder.handle(),
            recorder: Arc::new(recorder),
            families: Arc::default(),
            looks: Arc::default(),
            groups: Arc::default(),
            labels: Vec::new(),
        }
    }

    /// The same exposition, with one more label on everything registered through the result.
    #[must_use]
    pub fn labelled(&self, name: &'static str, value: &str) -> Self {
        let mut labels = self.labels.clone();
        labels.push((name, value.to_owned()));
        Self {
            labels,
            ..self.clone()
        }
    }

    /// The name of the process that counts here: the label `node`, if it has one.
    #[must_use]
    pub fn node(&self) -> &str {
        let named = self.labels.iter().find(|(name, _)| *name == "node");
        named.map_or("", |(_, value)| value)
    }

    /// A count that only grows. It is shown from now on, as 0 at first.
    ///
    /// # Panics
    /// The catalogue has no counter of this name with these labels; so do the functions below for their kinds.
    pub fn counter(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Counter {
        let metric = known(name, &[Kind::Counter], labels);
        let (name, help) = described(metric);
        self.recorder.describe_counter(name, None, help);
        let key = self.key(metric, labels);
        self.recorder.register_counter(&key, &METADATA)
    }

    /// A value that goes up and down.
    pub fn gauge(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        let metric = known(name, &[Kind::Gauge], labels);
        let (name, help) = described(metric);
        self.recorder.describe_gauge(name, None, help);
        let key = self.key(metric, labels);
        self.recorder.register_gauge(&key, &METADATA)
    }

    /// The epoch of the view that a process routes by: nodes and frontends show theirs.
    pub fn epoch(&self) -> Gauge {
        self.gauge("gcache_topology_epoch", &[])
    }

    /// A distribution, with the buckets that the catalogue says.
    pub fn histogram(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Histogram {
        let metric = known(name, &Kind::HISTOGRAMS, labels);
        let all = self.all_labels(labels);
        self.families.histogram(metric, &all)
    }

    /// Seconds that add up, with their parts.
    pub fn seconds_total(
        &self,
        name: &'static str,
        labels: &[(&'static str, &str)],
    ) -> SecondsTotal {
        let metric = known(name, &[Kind::Seconds], labels);
        let all = self.all_labels(labels);
        self.families.seconds_total(metric, &all)
    }

    /// Has `look` bring gauges up to date whenever somebody scrapes, until it returns false. It must not block.
    pub fn on_scrape(&self, look: impl Fn() -> bool + Send + 'static) {
        self.looks.lock().push(Box::new(look));
    }

    /// Shows from now on only series of the cache groups in `view`, of what is registered through this registry.
    pub fn show_groups(&self, view: &View) {
        let names = view.groups().map(|group| &*group.name);
        self.groups.are(self.node(), names);
    }

    /// Says once what this process is, so that a dashboard can join on it.
    pub fn describe_process(&self, role: &str, zone: &str, (capacity, tls): (&str, &str)) {
        let labels = &[
            ("role", role),
            ("zone", zone),
            ("version", env!("CARGO_PKG_VERSION")),
            ("commit", crate::version::COMMIT),
            ("capacity", capacity),
            ("tls", tls),
        ];
        self.gauge("gcache_process_info", labels).set(1.0);
    }

    /// Does nothing: histograms count directly into their buckets.
    #[deprecated(note = "no longer needed")]
    pub fn upkeep(&self) {}

    /// The exposition in Prometheus' text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.looks.lock().retain(|look| look());
        let mut text = self.handle.render();
        self.families.render(&mut text);
        self.groups.leave_out_gone(text)
    }

    fn all_labels(&self, labels: &[(&'static str, &str)]) -> Vec<LabelPair> {
        let own = labels.iter().map(|&(name, value)| (name, value.to_owned()));
        self.labels.iter().cloned().chain(own).collect()
    }

    fn key(&self, metric: &'static Metric, labels: &[(&'static str, &str)]) -> Key {
        let labels = self.all_labels(labels).into_iter();
        let labels: Vec<_> = labels
            .map(|(name, value)| metrics::Label::new(name, value))
            .collect();
        Key::from_parts(metric.name, labels)
    }
}

const METADATA: Metadata<'static> = Metadata::new("gcache", Level::INFO, None);

/// The metric of the catalogue that is meant.
fn known(name: &str, kinds: &[Kind], labels: &[(&'static str, &str)]) -> &'static Metric {
    let metric = catalogue::find(name);
    let metric = metric.unwrap_or_else(|| panic!("{name} is not in the catalogue of metrics"));
    assert!(kinds.contains(&metric.kind), "{name} is a {}", metric.kind);
    // What a release counts is worth more than the word for it.
    if cfg!(debug_assertions)
        && let Err(why) = metric.takes(labels)
    {
        panic!("{name}: {why}");
    }
    metric
}

/// The name and the help text as the exporter wants them.
fn described(metric: &'static Metric) -> (KeyName, SharedString) {
    let help = SharedString::from_owned(metric.help());
    (KeyName::from_const_str(metric.name), help)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn two_roles_share_one_exposition_without_repeating_its_types() {
        let all = Registry::new();
        for node in ["a", "b"] {
            let mine = all.labelled("node", node);
            let labels = [("outcome", "found")];
            mine.counter("gcache_node_peeked_keys_total", &labels)
                .increment(2);
            mine.histogram("gcache_node_batch_seconds", &[])
                .record(Duration::from_millis(3));
        }
        let text = all.render();
        for (words, times) in [
            ("# TYPE gcache_node_peeked_keys_total counter", 1),
            (
                "gcache_node_peeked_keys_total{node=\"b\",outcome=\"found\"} 2",
                1,
            ),
            ("# TYPE gcache_node_batch_seconds histogram", 1),
            (
                "gcache_node_batch_seconds_bucket{node=\"a\",le=\"0.005\"} 1",
                1,
            ),
        ] {
            assert_eq!(text.matches(words).count(), times, "{words}: {text}");
        }
    }

    #[test]
    fn gauges_are_brought_up_to_date_until_their_owner_is_gone() {
        let registry = Registry::new();
        let gauge = registry.gauge("gcache_cache_flights", &[]);
        let owner = Arc::new(7.0);
        let weak = Arc::downgrade(&owner);
        registry.on_scrape(move || {
            let owner = weak.upgrade();
            owner.map(|owner| gauge.set(*owner)).is_some()
        });
        assert!(registry.render().contains("gcache_cache_flights 7\n"));
        drop(owner);
        let _last = registry.render();
        assert!(registry.looks.lock().is_empty());
    }

    #[test]
    #[should_panic(expected = "gcache_node_calls_total: outcome is \"hot\"")]
    fn a_label_that_the_catalogue_does_not_have_is_refused() {
        let labels = [("group", "a"), ("outcome", "hot")];
        Registry::new().counter(NODE_CALLS, &labels).increment(1);
    }
}
