//! The metrics registry and its Prometheus exposition.
//!
//! There is no global state: a role creates a [`Registry`] and passes it to its components, each of which owns a
//! cloneable struct of handles. In `dev`, several roles share one exposition, and each adds its own `node` label with
//! [`Registry::labelled`].
//!
//! - `catalogue`: the definitions of all metrics. No other metric can be registered.
//! - `histogram`: histograms and duration counters that are cheap enough for the hit path; `text` renders them.
//! - `by_group`: handles per cache group. The series of removed groups are filtered out.
//! - `sample`: parses the metrics of other processes.

mod by_group;
pub mod catalogue;
mod histogram;
#[cfg(test)]
mod page;
mod removed_groups;
pub mod sample;
mod text;

use std::sync::Arc;

use metrics::{Counter, Gauge, Key, KeyName, Level, Metadata, Recorder, SharedString};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use parking_lot::Mutex;

pub use self::by_group::ByGroup;
use self::catalogue::{Kind, Metric};
pub use self::histogram::{Histogram, SecondsTotal};
use self::removed_groups::Groups;
use self::text::Families;
use gcache_core::topology::view::View;

/// Calls to a node, by group and outcome. This name and the public ones below are also used by CLI commands.
pub const NODE_CALLS: &str = "gcache_node_calls_total";

/// Calls that a node rejected because of a limit. Counted by the read path and by the gRPC port.
pub const NODE_REFUSED_CALLS: &str = "gcache_node_refused_calls_total";

/// The memory used by a node's cache entries.
pub const CACHE_MEMORY: &str = "gcache_cache_memory_bytes";

/// The number of entries in a node's cache.
pub const CACHE_ENTRIES: &str = "gcache_cache_entries";

/// Keys that a node loaded from the origin.
pub const LOADED_KEYS: &str = "gcache_origin_loaded_keys_total";

/// A label and its value.
type LabelPair = (&'static str, String);

/// A callback that updates gauges before each scrape. Returning `false` unregisters it.
type ScrapeHook = Box<dyn Fn() -> bool + Send>;

/// Creates metric handles. Clones and labelled copies feed the same exposition.
#[derive(Clone)]
pub struct Registry {
    recorder: Arc<PrometheusRecorder>,
    handle: PrometheusHandle,
    families: Arc<Families>,
    scrape_hooks: Arc<Mutex<Vec<ScrapeHook>>>,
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
    /// Creates an empty registry.
    #[must_use]
    pub fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        Self {
            handle: recorder.handle(),
            recorder: Arc::new(recorder),
            families: Arc::default(),
            scrape_hooks: Arc::default(),
            groups: Arc::default(),
            labels: Vec::new(),
        }
    }

    /// Returns a registry for the same exposition that adds this label to every series it registers.
    #[must_use]
    pub fn labelled(&self, name: &'static str, value: &str) -> Self {
        let mut labels = self.labels.clone();
        labels.push((name, value.to_owned()));
        Self {
            labels,
            ..self.clone()
        }
    }

    /// The value of the `node` label, which names the process; empty if unset.
    #[must_use]
    pub fn node(&self) -> &str {
        let named = self.labels.iter().find(|(name, _)| *name == "node");
        named.map_or("", |(_, value)| value)
    }

    /// Registers a counter, which is exported immediately with the value 0.
    ///
    /// # Panics
    /// The catalogue has no such counter, or, in debug builds, its labels differ. This applies to all metric kinds.
    pub fn counter(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Counter {
        let metric = definition(name, &[Kind::Counter], labels);
        let (name, help) = name_and_help(metric);
        self.recorder.describe_counter(name, None, help);
        let key = self.key(metric, labels);
        self.recorder.register_counter(&key, &METADATA)
    }

    /// Registers a gauge.
    pub fn gauge(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        let metric = definition(name, &[Kind::Gauge], labels);
        let (name, help) = name_and_help(metric);
        self.recorder.describe_gauge(name, None, help);
        let key = self.key(metric, labels);
        self.recorder.register_gauge(&key, &METADATA)
    }

    /// Registers the gauge for the epoch of a node's or frontend's topology view.
    pub fn epoch(&self) -> Gauge {
        self.gauge("gcache_topology_epoch", &[])
    }

    /// Registers a histogram with the buckets that the catalogue specifies.
    pub fn histogram(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Histogram {
        let metric = definition(name, &Kind::HISTOGRAMS, labels);
        let labels = self.all_labels(labels);
        self.families.histogram(metric, &labels)
    }

    /// Registers a counter of fractional seconds.
    pub fn seconds_total(
        &self,
        name: &'static str,
        labels: &[(&'static str, &str)],
    ) -> SecondsTotal {
        let metric = definition(name, &[Kind::Seconds], labels);
        let labels = self.all_labels(labels);
        self.families.seconds_total(metric, &labels)
    }

    /// Calls `hook` to update gauges before each scrape, until it returns `false`. It must not block.
    pub fn on_scrape(&self, hook: impl Fn() -> bool + Send + 'static) {
        self.scrape_hooks.lock().push(Box::new(hook));
    }

    /// Hides this node's series of groups that are no longer in `view`.
    pub fn show_groups(&self, view: &View) {
        let names = view.cache_groups().map(|group| &*group.name);
        self.groups.set_current(self.node(), names);
    }

    /// Registers `gcache_process_info`, whose labels dashboards join on.
    pub fn describe_process(
        &self,
        role: &str,
        zone: &str,
        commit: &str,
        (capacity, tls): (&str, &str),
    ) {
        let labels = &[
            ("role", role),
            ("zone", zone),
            ("version", env!("CARGO_PKG_VERSION")),
            ("commit", commit),
            ("capacity", capacity),
            ("tls", tls),
        ];
        self.gauge("gcache_process_info", labels).set(1.0);
    }

    /// The exposition in Prometheus' text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.scrape_hooks.lock().retain(|hook| hook());
        let mut text = self.handle.render();
        self.families.render(&mut text);
        self.groups.filter_removed(text)
    }

    fn all_labels(&self, labels: &[(&'static str, &str)]) -> Vec<LabelPair> {
        let extra = labels.iter().map(|&(name, value)| (name, value.to_owned()));
        self.labels.iter().cloned().chain(extra).collect()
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

/// Looks up a metric in the catalogue, and asserts that its kind and labels match.
fn definition(name: &str, kinds: &[Kind], labels: &[(&'static str, &str)]) -> &'static Metric {
    let metric = catalogue::find(name);
    let metric = metric.unwrap_or_else(|| panic!("{name} is not in the catalogue of metrics"));
    assert!(kinds.contains(&metric.kind), "{name} is a {}", metric.kind);
    // Release builds export a mislabelled series instead of panicking.
    if cfg!(debug_assertions)
        && let Err(reason) = metric.takes(labels)
    {
        panic!("{name}: {reason}");
    }
    metric
}

/// The name and help text in the exporter's types.
fn name_and_help(metric: &'static Metric) -> (KeyName, SharedString) {
    let help = SharedString::from_owned(metric.help());
    (KeyName::from_const_str(metric.name), help)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn two_roles_share_one_exposition_without_repeating_its_types() {
        let registry = Registry::new();
        for node in ["a", "b"] {
            let labelled = registry.labelled("node", node);
            let labels = [("outcome", "found")];
            labelled
                .counter("gcache_node_peeked_keys_total", &labels)
                .increment(2);
            labelled
                .histogram("gcache_node_batch_seconds", &[])
                .record(Duration::from_millis(3));
        }
        let text = registry.render();
        for (expected, times) in [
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
            assert_eq!(text.matches(expected).count(), times, "{expected}: {text}");
        }
    }

    #[test]
    fn gauges_are_updated_until_their_owner_is_dropped() {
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
        assert!(registry.scrape_hooks.lock().is_empty());
    }

    #[test]
    #[should_panic(expected = "gcache_node_calls_total: outcome is \"hot\"")]
    fn a_label_that_the_catalogue_does_not_have_is_refused() {
        let labels = [("group", "a"), ("outcome", "hot")];
        Registry::new().counter(NODE_CALLS, &labels).increment(1);
    }
}
