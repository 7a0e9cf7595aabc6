//! The table of hypotheses, and the table of the cases that they do not cover. Pure.

use super::Section;
use super::tables::HOST_CORES;
use super::text::{NONE, significant, with_unit};
use crate::experiments::analysis::record::{HypothesisOutcome, Record, Verdict};
use crate::experiments::analysis::results::{Detail, Results};
use crate::experiments::scenario::HypothesisKind;

/// The significant digits of a verdict's value.
const DIGITS: i32 = 4;

/// The measures of nodes that are queried directly.
const DIRECT_MEASURES: [&str; 2] = ["linear-percent", "cost-growth"];

/// A bound, and whether it was met.
#[derive(Clone, Copy, Debug)]
struct Bound<'a> {
    threshold: &'a str,
    ruling: HypothesisOutcome,
}

/// One hypothesis, with a requirement, a stretch target or both.
#[derive(Clone, Debug)]
struct Row<'a> {
    claim: String,
    verdict: &'a Verdict,
    /// `None` in reports from older releases.
    detail: Option<&'a Detail>,
    requirement: Option<Bound<'a>>,
    stretch: Option<Bound<'a>>,
}

impl<'a> Row<'a> {
    fn new(verdict: &'a Verdict, detail: Option<&'a Detail>) -> Self {
        let primary = Some(Bound {
            threshold: &verdict.threshold,
            ruling: verdict.verdict,
        });
        let stretch = detail.and_then(|detail| detail.stretch.as_ref());
        let stretch = stretch.map(|stretch| Bound {
            threshold: &stretch.threshold,
            ruling: stretch.verdict,
        });
        let is_required = verdict.of == HypothesisKind::Literal || stretch.is_some();
        Self {
            claim: verdict.hypothesis.clone(),
            verdict,
            detail,
            requirement: primary.filter(|_| is_required),
            stretch: if is_required { stretch } else { primary },
        }
    }

    /// Whether `other` is the stretch target of this requirement, which holds if both apply to the same measurement.
    fn pairs_with(&self, other: &Self) -> bool {
        let is_same = |(detail, other): (&Detail, &Detail)| {
            detail.measure == other.measure
                && detail.cases == other.cases
                && detail.excluded == other.excluded
        };
        self.stretch.is_none() && self.detail.zip(other.detail).is_some_and(is_same)
    }

    /// The verdict on the requirement, or on the stretch target if there is no requirement.
    fn ruling(&self) -> HypothesisOutcome {
        self.verdict.verdict
    }

    fn unit(&self) -> &str {
        self.detail.map_or("", |detail| &detail.unit)
    }

    fn bound(&self, bound: Option<Bound<'_>>) -> String {
        let Some(bound) = bound else {
            return NONE.into();
        };
        let mark = if bound.ruling == HypothesisOutcome::Refuted {
            " (refuted)"
        } else {
            ""
        };
        threshold(bound.threshold, self.unit()) + mark
    }

    /// Describes the measurement, its worst case and the number of excluded cases.
    fn scope(&self, record: &Record) -> String {
        let Some(detail) = self.detail else {
            return sentence(&self.verdict.detail);
        };
        let mut parts = vec![detail.scope.clone()];
        if DIRECT_MEASURES.contains(&detail.measure.as_str()) {
            parts.push(direct_scope(record));
        }
        let cases = &detail.cases;
        let is_uniform = cases.iter().all(|case| case.value == detail.worst);
        // The verdict's detail names the worst case and counts the excluded ones.
        parts.push(match (cases.len(), detail.excluded.len()) {
            (count, _) if count < 2 || self.ruling() == HypothesisOutcome::NotMeasured => {
                self.verdict.detail.clone()
            }
            (count, 0) if is_uniform => format!("the same in all {count} cases"),
            (count, excluded) if is_uniform => {
                format!("the same in {count} cases; cases excluded: {excluded}")
            }
            (count, _) => format!("worst of {count} cases: {}", self.verdict.detail),
        });
        parts.retain(|part| !part.is_empty());
        let sentences: Vec<String> = parts.iter().map(|part| sentence(part)).collect();
        sentences.join(" ")
    }
}

/// One row per hypothesis. A `stricter` hypothesis joins the row of a `literal` one that has the same measurement.
fn rows(results: &Results) -> Vec<Row<'_>> {
    let all = results.verdicts.iter().enumerate();
    let mut rows: Vec<Row<'_>> = all
        .map(|(index, verdict)| Row::new(verdict, results.details.get(index)))
        .collect();
    let mut index = 0;
    while let Some(row) = rows.get(index).cloned() {
        let requirement = rows
            .iter_mut()
            .find(|other| row.requirement.is_none() && other.pairs_with(&row));
        if let Some(requirement) = requirement {
            requirement.stretch = row.stretch;
            if requirement.claim != row.claim {
                requirement.claim += &format!(" (stretch target: {})", row.claim);
            }
            rows.remove(index);
        } else {
            index += 1;
        }
    }
    rows
}

/// Capitalizes text and ends it with a period.
fn sentence(text: &str) -> String {
    let mut characters = text.trim_end_matches('.').chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.map_or_else(String::new, |first| {
        format!("{first}{}.", characters.as_str())
    })
}

/// Adds the unit to a threshold such as `≤ 1`.
pub(super) fn threshold(threshold: &str, unit: &str) -> String {
    match threshold.rsplit_once(' ') {
        Some((relation, number)) => format!("{relation} {}", with_unit(number, unit)),
        None => threshold.to_owned(),
    }
}

/// Formats a verdict's worst value with its unit, followed by the best value if the runs differ.
pub(super) fn measured(verdict: &Verdict, detail: Option<&Detail>) -> String {
    let unit = detail.map_or("", |detail| &detail.unit);
    let format = |value: f64| with_unit(&significant(value, DIGITS), unit);
    let is_lower_better = !verdict.threshold.starts_with(['≥', '>']);
    let ends = verdict.interval.map(|(low, high)| {
        if is_lower_better {
            (low, high)
        } else {
            (high, low)
        }
    });
    let worst = match detail {
        Some(detail) => detail.worst,
        None => ends.map(|(_, worst)| worst).or(verdict.value),
    };
    let text = match worst {
        Some(worst) => format(worst),
        // An event that never occurred has an infinite duration, which JSON cannot represent.
        None if verdict.verdict == HypothesisOutcome::Refuted => "never".into(),
        None => return NONE.into(),
    };
    match ends {
        Some((best, _)) if format(best) != text => format!("{text} (best run: {})", format(best)),
        _ => text,
    }
}

/// The conditions under which nodes were queried directly.
fn direct_scope(record: &Record) -> String {
    let cap = record.stages.iter().find_map(|stage| stage.cores_per_vcpu);
    let cap = cap.map(|cores| format!(" and capped at {cores} cores per vCPU"));
    format!(
        "nodes were queried directly{}; background CPU is subtracted",
        cap.unwrap_or_default()
    )
}

/// The row that distinguishes direct node throughput from end-to-end throughput.
fn end_to_end_row(record: &Record) -> Option<Vec<String>> {
    record.stages.iter().find_map(|stage| stage.direct)?;
    let mut scope =
        "No saturating load was sent through the load balancer and frontends.".to_owned();
    let cores = record
        .environment
        .iter()
        .find(|(name, _)| name == HOST_CORES);
    let is_local = record
        .stages
        .iter()
        .any(|stage| stage.cores_per_vcpu.is_some());
    if let Some((_, cores)) = cores.filter(|_| is_local) {
        scope += &format!(
            " All processes share {}, so added nodes add no capacity.",
            with_unit(cores, "cores")
        );
    }
    let claim = "End-to-end throughput scales linearly";
    let cells = [
        NONE,
        HypothesisOutcome::NotMeasured.name(),
        claim,
        NONE,
        NONE,
        NONE,
        &scope,
    ];
    Some(cells.map(str::to_owned).into())
}

/// Summarizes how many requirements and stretch targets held.
pub(super) fn tally(results: &Results) -> String {
    let rows = rows(results);
    let describe = |name: &str, bounds: Vec<Bound<'_>>| {
        let count = |outcome: HypothesisOutcome| {
            bounds
                .iter()
                .filter(|bound| bound.ruling == outcome)
                .count()
        };
        let mut text = format!(
            "{name}: {} of {} held",
            count(HypothesisOutcome::Held),
            bounds.len()
        );
        for outcome in [HypothesisOutcome::Refuted, HypothesisOutcome::NotMeasured] {
            if count(outcome) > 0 {
                text += &format!(", {} {}", count(outcome), outcome.name());
            }
        }
        (!bounds.is_empty()).then(|| text + ".")
    };
    let parts = [
        describe(
            "Requirements",
            rows.iter().filter_map(|row| row.requirement).collect(),
        ),
        describe(
            "Stretch targets",
            rows.iter().filter_map(|row| row.stretch).collect(),
        ),
        end_to_end_row(results).map(|_| "End-to-end scaling was not measured.".into()),
        results
            .is_interrupted
            .then(|| "The experiment was interrupted, so the results are partial.".into()),
    ];
    parts
        .into_iter()
        .flatten()
        .collect::<Vec<String>>()
        .join(" ")
}

/// The hypotheses, then the excluded cases.
pub(super) fn sections(results: &Results) -> [Section; 2] {
    let rows = rows(results);
    let cells = |(index, row): (usize, &Row<'_>)| {
        vec![
            (index + 1).to_string(),
            row.ruling().name().to_owned(),
            row.claim.clone(),
            row.bound(row.requirement),
            row.bound(row.stretch),
            measured(row.verdict, row.detail),
            row.scope(results),
        ]
    };
    let runs = match results.runs.len() {
        0 | 1 => String::new(),
        runs => format!(" of {runs} runs"),
    };
    let hypotheses = Section {
        title: "Hypotheses",
        note: format!(
            "Each value is the worst case{runs}. The verdict is that of the requirement, or of the stretch target if \
             there is no requirement."
        ),
        headers: vec![
            "#",
            "Verdict",
            "Hypothesis",
            "Requirement",
            "Stretch target",
            "Measured",
            "Scope",
        ],
        rows: rows
            .iter()
            .enumerate()
            .map(cells)
            .chain(end_to_end_row(results))
            .collect(),
    };
    [hypotheses, exclusions(&rows, results)]
}

/// Adds `value` to the group of `key`. Groups keep the order in which they first appear.
fn add_to_group<K: PartialEq, V>(groups: &mut Vec<(K, Vec<V>)>, key: K, value: V) {
    match groups.iter_mut().find(|(existing, _)| *existing == key) {
        Some((_, values)) => values.push(value),
        None => groups.push((key, vec![value])),
    }
}

/// Turns entries of the form `case: reason` into the cells of one row per reason.
fn by_reason<'a>(entries: impl Iterator<Item = &'a String>) -> Vec<[String; 2]> {
    let mut groups = Vec::new();
    for entry in entries {
        let (case, reason) = entry.split_once(": ").unwrap_or((NONE, entry));
        add_to_group(&mut groups, reason, case);
    }
    let cells = groups
        .into_iter()
        .map(|(reason, cases)| [cases.join("; "), reason.to_owned()]);
    cells.collect()
}

fn exclusions(rows: &[Row<'_>], record: &Record) -> Section {
    let mut groups = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        let excluded = row.detail.iter().flat_map(|detail| &detail.excluded);
        for cells in by_reason(excluded.filter(|entry| !record.skipped.contains(entry))) {
            add_to_group(&mut groups, cells, (index + 1).to_string());
        }
    }
    let skipped = by_reason(record.skipped.iter());
    let skipped = skipped
        .into_iter()
        .map(|[cases, reason]| vec!["all".to_owned(), cases, reason]);
    let excluded = groups
        .into_iter()
        .map(|([cases, reason], numbers)| vec![numbers.join(", "), cases, reason]);
    Section {
        title: "Excluded cases",
        note: "These cases were skipped or do not count toward a verdict. A value in parentheses is what the case \
               measured."
            .into(),
        headers: vec!["Hypotheses", "Cases", "Reason"],
        rows: skipped.chain(excluded).collect(),
    }
}
