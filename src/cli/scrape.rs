//! Reads the metrics of a process: the lines of Prometheus' text format that gcache writes.

use std::time::Duration;

use http::{Method, StatusCode};

use crate::client::{Bounds, ask_within};
use crate::rpc::control_proto::Process;

/// A process that takes longer is taken for away.
const BOUNDS: Bounds = Bounds {
    deadline: Duration::from_millis(900),
    body_bytes: 16 << 20,
};

/// One series and its value.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) labels: Vec<(String, String)>,
    pub(super) value: f64,
}

/// What a process said; no samples if it did not answer.
#[derive(Clone, Debug)]
pub(super) struct Scrape {
    pub(super) process: Process,
    pub(super) samples: Vec<Sample>,
}

impl Sample {
    /// The value of a label; empty if there is none.
    pub(super) fn label(&self, name: &str) -> &str {
        let found = self.labels.iter().find(|(label, _)| label == name);
        found.map_or("", |(_, value)| value)
    }

    /// Reads a line; none if it is a comment.
    fn read(line: &str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        if name.starts_with('#') {
            return None;
        }
        // No label of ours has a quote or a comma in it.
        let labels = labels.strip_suffix('}')?.split(',').filter_map(|label| {
            let (name, value) = label.split_once('=')?;
            Some((name.to_owned(), value.trim_matches('"').to_owned()))
        });
        Some(Self {
            name: name.to_owned(),
            labels: labels.collect(),
            value: value.parse().ok()?,
        })
    }
}

/// Reads what `process` counts.
pub(super) async fn scrape(process: Process) -> Scrape {
    let host = match process.host.contains(':') {
        true => format!("[{}]", process.host),
        false => process.host.clone(),
    };
    let url = format!("http://{host}:{}/metrics", process.admin_port);
    let answer = ask_within(Method::GET, &url, BOUNDS).await.ok();
    let answer = answer.filter(|answer| answer.status == StatusCode::OK);
    let text = answer.map(|answer| String::from_utf8_lossy(&answer.body).into_owned());
    let samples = text
        .iter()
        .flat_map(|text| text.lines().filter_map(Sample::read));
    Scrape {
        samples: samples.collect(),
        process,
    }
}

#[cfg(test)]
pub(super) fn read(text: &str) -> Vec<Sample> {
    text.lines().filter_map(Sample::read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::property::{Property, seeded, texts};

    #[test]
    fn lines_are_read_with_and_without_labels() {
        let read =
            read("# HELP a b\n# TYPE a counter\na{x=\"1\",y=\"p q\"} 2.5\nb 3\nc{} 4\nbad\n");
        let values: Vec<_> = read
            .iter()
            .map(|one| (one.name.as_str(), one.value))
            .collect();
        assert_eq!(values, [("a", 2.5), ("b", 3.0), ("c", 4.0)]);
        assert_eq!((read[0].label("y"), read[0].label("z")), ("p q", ""));
    }

    #[test]
    fn a_malformed_line_does_not_affect_the_next() {
        let property = Property {
            name: "scrape",
            check: |input| {
                let text = format!("{}\nlast{{x=\"1\"}} 7", String::from_utf8_lossy(input));
                let last = read(&text).pop().unwrap();
                assert_eq!((last.label("x"), last.value), ("1", 7.0));
            },
            seeds: || texts(&["# TYPE a counter\na{x=\"1\",y=\"p q\"} 2.5\nb 3"]),
            tokens: "{ } \" , = # \n NaN +Inf é",
        };
        seeded::check(&property, 500);
    }
}
