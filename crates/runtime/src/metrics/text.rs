//! Renders histograms and duration counters in the Prometheus text format. The exporter renders the other metrics.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use parking_lot::Mutex;

use super::LabelPair;
use super::catalogue::Metric;
use super::histogram::{Histogram, SecondsTotal};

/// All series, by metric.
#[derive(Default)]
pub(super) struct Families {
    histograms: Mutex<BTreeMap<&'static str, Family<Histogram>>>,
    totals: Mutex<BTreeMap<&'static str, Family<SecondsTotal>>>,
}

/// The series of one metric, keyed by their formatted labels.
struct Family<T> {
    metric: &'static Metric,
    series: BTreeMap<String, T>,
}

impl<T: Clone> Family<T> {
    fn get_or_insert(
        families: &mut BTreeMap<&'static str, Self>,
        metric: &'static Metric,
        labels: &[LabelPair],
        new: impl FnOnce() -> T,
    ) -> T {
        let family = families.entry(metric.name).or_insert_with(|| Self {
            metric,
            series: BTreeMap::new(),
        });
        let series = family.series.entry(format_labels(labels));
        series.or_insert_with(new).clone()
    }

    fn write_header(&self, text: &mut String, kind: &str) {
        let (name, help) = (self.metric.name, self.metric.help());
        let _infallible = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }
}

impl Families {
    /// Gets or creates the histogram with these labels.
    pub(super) fn histogram(&self, metric: &'static Metric, labels: &[LabelPair]) -> Histogram {
        let new = || Histogram::new(metric.kind);
        Family::get_or_insert(&mut self.histograms.lock(), metric, labels, new)
    }

    /// Gets or creates the duration counter with these labels.
    pub(super) fn seconds_total(
        &self,
        metric: &'static Metric,
        labels: &[LabelPair],
    ) -> SecondsTotal {
        let mut families = self.totals.lock();
        Family::get_or_insert(&mut families, metric, labels, SecondsTotal::default)
    }

    /// Appends all series to `text`.
    pub(super) fn render(&self, text: &mut String) {
        for (name, family) in &*self.totals.lock() {
            family.write_header(text, "counter");
            for (labels, total) in &family.series {
                let _infallible = writeln!(text, "{name}{} {}", braced(labels, ""), total.read());
            }
        }
        for (name, family) in &*self.histograms.lock() {
            family.write_header(text, "histogram");
            for (labels, histogram) in &family.series {
                let (buckets, sum) = histogram.read();
                let total_count = buckets.last().map_or(0, |(_, count)| *count);
                for (bound, count) in buckets {
                    let bound = bound.map_or("+Inf".to_owned(), |bound| bound.to_string());
                    let labels = braced(labels, &format!("le=\"{bound}\""));
                    let _infallible = writeln!(text, "{name}_bucket{labels} {count}");
                }
                let labels = braced(labels, "");
                let _infallible = writeln!(text, "{name}_sum{labels} {sum}");
                let _infallible = writeln!(text, "{name}_count{labels} {total_count}");
            }
        }
    }
}

/// Formats and escapes labels, without braces.
fn format_labels(labels: &[LabelPair]) -> String {
    let pairs = labels.iter().map(|(name, value)| {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"");
        format!("{name}=\"{}\"", value.replace('\n', "\\n"))
    });
    pairs.collect::<Vec<_>>().join(",")
}

/// Joins `labels` and `extra` in braces. Returns an empty string if both are empty.
fn braced(labels: &str, extra: &str) -> String {
    match (labels.is_empty(), extra.is_empty()) {
        (true, true) => String::new(),
        (false, false) => format!("{{{labels},{extra}}}"),
        _ => format!("{{{labels}{extra}}}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::metrics::catalogue::find;

    #[test]
    fn a_histogram_and_a_counter_use_the_prometheus_text_format() {
        let families = Families::default();
        let labels = [("group", "a\"b".to_owned())];
        let metric = find("gcache_origin_group_load_seconds").unwrap();
        families
            .histogram(metric, &labels)
            .record(Duration::from_millis(20));
        let metric = find("process_cpu_seconds_total").unwrap();
        let total = families.seconds_total(metric, &[]);
        total.absolute(Duration::from_millis(1_250));
        let mut text = String::new();
        families.render(&mut text);
        for line in [
            "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total 1.25\n",
            "_seconds_bucket{group=\"a\\\"b\",le=\"0.01\"} 0\n",
            "_seconds_bucket{group=\"a\\\"b\",le=\"0.025\"} 1\n",
            "_seconds_bucket{group=\"a\\\"b\",le=\"+Inf\"} 1\n",
            "_seconds_sum{group=\"a\\\"b\"} 0.02\n",
            "_seconds_count{group=\"a\\\"b\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }
}
