//! The stored counts, and their comparison with new ones. Pure.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

/// One executable varies by 0.3 % between runs, with the seeds of its hash tables. Unrelated edits change inlining, which
/// has shifted counts by several percent.
const INSTRUCTIONS: Measure = Measure {
    name: "instructions",
    relative: 0.1,
    absolute: 5.0,
    is_enforced: true,
};

/// The count is exact, except for the occasional growth of a table.
const ALLOCATIONS: Measure = Measure {
    name: "allocations",
    relative: 0.0,
    absolute: 0.01,
    is_enforced: true,
};

/// Only reported, because it follows the sizes of types and the timing of buffer growth.
const BYTES: Measure = Measure {
    name: "bytes",
    relative: 0.03,
    absolute: 8.0,
    is_enforced: false,
};

/// A counted quantity. Its tolerance is the larger of the relative and the absolute one.
struct Measure {
    name: &'static str,
    relative: f64,
    absolute: f64,
    /// Whether a rise beyond the tolerance is a failure.
    is_enforced: bool,
}

/// The cost of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Count {
    /// `None` on a platform where they are not counted.
    pub(crate) instructions: Option<f64>,
    /// Including reallocations.
    pub(crate) allocations: f64,
    /// The total size of the allocations.
    pub(crate) bytes: f64,
}

/// The counts in the repository.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Baseline {
    /// Compiler and valgrind.
    pub(crate) counted_with: String,
    /// By the name of the path.
    pub(crate) paths: BTreeMap<String, Count>,
}

/// A difference from the baseline.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Finding {
    /// A rise of instructions or allocations beyond the tolerance.
    Regression(String),
    /// An improvement that could hide a later regression, or a change of the allocated bytes.
    Change(String),
    /// A path that is only counted, or only in the baseline.
    Unpaired(String),
}

impl Finding {
    /// Whether it fails the comparison.
    pub(crate) fn is_failure(&self) -> bool {
        !matches!(self, Self::Change(_))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Regression(what) => write!(f, "ABOVE THE BASELINE: {what}"),
            Self::Change(what) => {
                write!(f, "changed (run ./justw counts --bless): {what}")
            }
            Self::Unpaired(what) => write!(f, "NOT COMPARED: {what}"),
        }
    }
}

/// Compares `now` with the baseline. With `is_all`, it must have every path of the baseline.
pub(crate) fn compare(
    baseline: &Baseline,
    now: &BTreeMap<String, Count>,
    is_all: bool,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, count) in now {
        match baseline.paths.get(name) {
            Some(before) => findings.extend(compare_path(name, before, count)),
            None => findings.push(Finding::Unpaired(format!(
                "{name} has no baseline: run ./justw counts --bless"
            ))),
        }
    }
    let gone = baseline
        .paths
        .keys()
        .filter(|name| is_all && !now.contains_key(*name));
    findings.extend(
        gone.map(|name| {
            Finding::Unpaired(format!("{name} is in the baseline, but was not counted"))
        }),
    );
    findings
}

fn compare_path(path: &str, baseline: &Count, now: &Count) -> Vec<Finding> {
    let measures = [
        (INSTRUCTIONS, baseline.instructions.zip(now.instructions)),
        (ALLOCATIONS, Some((baseline.allocations, now.allocations))),
        (BYTES, Some((baseline.bytes, now.bytes))),
    ];
    let findings = measures.into_iter().filter_map(|(measure, pair)| {
        let ((baseline, now), name) = (pair?, measure.name);
        // The baseline is rounded to hundredths.
        let tolerance = (baseline * measure.relative).max(measure.absolute) + 0.005;
        if (now - baseline).abs() <= tolerance {
            return None;
        }
        let change = percent(baseline, now);
        let text = format!(
            "{path}: {now:.2} {name} per operation, baseline {baseline:.2}, {change:+.1} %"
        );
        Some(if now > baseline && measure.is_enforced {
            Finding::Regression(text)
        } else {
            Finding::Change(text)
        })
    });
    findings.collect()
}

fn percent(baseline: f64, now: f64) -> f64 {
    100.0 * (now - baseline) / baseline.max(0.01)
}

/// The table's header.
pub(crate) const HEADER: &str = "path                         instructions   before         allocations before      bytes before";

/// The table's row for one path.
pub(crate) fn row(name: &str, baseline: Option<&Count>, now: &Count) -> String {
    let shown = |count: Option<f64>, decimals: usize| match count {
        Some(count) => format!("{count:.decimals$}"),
        None => "-".to_owned(),
    };
    let change = baseline
        .and_then(|baseline| baseline.instructions.zip(now.instructions))
        .map_or_else(String::new, |(baseline, now)| {
            format!("{:+.1}%", percent(baseline, now))
        });
    format!(
        "{name:<28} {:>12} {:>8} {change:>6} {:>12} {:>6} {:>10} {:>6}",
        shown(now.instructions, 1),
        shown(baseline.and_then(|baseline| baseline.instructions), 1),
        shown(Some(now.allocations), 2),
        shown(baseline.map(|baseline| baseline.allocations), 2),
        shown(Some(now.bytes), 1),
        shown(baseline.map(|baseline| baseline.bytes), 1),
    )
}

impl Baseline {
    /// The inverse of [`write`](Self::write).
    pub(crate) fn read(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }

    /// The file's text, with one number per line for readable diffs.
    pub(crate) fn write(&self) -> String {
        let mut text = String::from(
            "# The cost of one operation, written by `./justw counts --bless`. See bench/README.md.\n",
        );
        text.push_str(&format!("counted_with = {:?}\n", self.counted_with));
        for (name, count) in &self.paths {
            text.push_str(&format!("\n[paths.{name:?}]\n"));
            if let Some(instructions) = count.instructions {
                text.push_str(&format!("instructions = {instructions:.1}\n"));
            }
            text.push_str(&format!("allocations = {:.2}\n", count.allocations));
            text.push_str(&format!("bytes = {:.1}\n", count.bytes));
        }
        text
    }
}
