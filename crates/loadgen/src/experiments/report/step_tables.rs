//! The measurements of steps under a steady load, as tables. Pure.

use super::Section;
use super::text::{NONE, count, short_name};
use super::worst::{self, Failures, StepRuns};
use crate::experiments::analysis::record::{Join, Step};
use crate::experiments::analysis::results::Results;
use crate::experiments::scenario::action::Action;

/// The tables of an experiment with phases. Without phases, they have no rows.
pub(super) fn sections(results: &Results) -> Vec<Section> {
    let tables = [failures(results), cluster(results), joins(results)];
    tables.map(Section::without_empty_columns).into()
}

/// A step's number and name. `index` counts from 0.
pub(super) fn label(index: usize, step: &Step) -> String {
    let is_unmarked = step.is_cold && !step.what.contains("cold");
    let mark = if is_unmarked { " (cold cache)" } else { "" };
    format!("{}. {}{mark}", index + 1, step.what)
}

fn decimal(value: Option<f64>) -> String {
    value.map_or_else(|| NONE.into(), |value| format!("{value:.1}"))
}

fn integer(value: Option<f64>) -> String {
    value.map_or_else(|| NONE.into(), |value| count(value.round() as u64))
}

/// The failed requests of a step by status or cause.
fn causes(step: &Step) -> String {
    let errors = step.errors.iter().filter(|(_, failed)| **failed > 0);
    let errors: Vec<_> = errors
        .map(|(cause, failed)| format!("{cause}: {}", count(*failed)))
        .collect();
    if errors.is_empty() {
        NONE.into()
    } else {
        errors.join(", ")
    }
}

/// How long the load balancer needs to detect the fault of a step, in seconds.
pub(super) fn detection_floor(step: &Step) -> Option<String> {
    let (earliest, latest) = step.detection_floor_seconds?;
    Some(format!("{earliest} to {latest}"))
}

fn failures(results: &Results) -> Section {
    let steps = worst::steps(results);
    let row = |(index, step): (usize, &StepRuns<'_>)| {
        let worst = step.worst_run();
        let recovery = step.highest(|run| run.recovery_seconds);
        // Older reports have this duration instead of the recovery time.
        let span = step.highest(|run| {
            run.first_attempt_failed
                .is_none()
                .then_some(run.failed_seconds)
        });
        vec![
            label(index, step.last),
            worst.client.clone().unwrap_or_else(|| NONE.into()),
            worst.zone.clone().unwrap_or_else(|| NONE.into()),
            integer(Some(worst.since.seconds)),
            step.first_attempt_failures()
                .map_or_else(|| NONE.into(), Failures::text),
            step.final_failures().text(),
            causes(worst),
            decimal(recovery),
            decimal(span),
            detection_floor(worst).unwrap_or_else(|| NONE.into()),
            integer(
                step.highest(|run| Some(run.replica_reads? as f64).filter(|reads| *reads > 0.0)),
            ),
        ]
    };
    Section {
        title: "Failed requests",
        note: failures_note(results),
        headers: vec![
            "Step",
            "Client",
            "Zone",
            "Window (s)",
            "First-attempt failures",
            "Final failures",
            "Status or cause",
            "Recovery (s)",
            "First to last failure (s)",
            "ALB detection floor (s)",
            "Replica reads",
        ],
        rows: steps.iter().enumerate().map(row).collect(),
    }
}

fn failures_note(results: &Results) -> String {
    let mut note = "The measuring window starts with the step's action and ends a set time after the cluster has \
                    stabilized: at least 13 s, except after a custom command. A step without an action is measured for \
                    its whole duration. A request is a final failure if none of its attempts succeeds."
        .to_owned();
    if results
        .steps
        .iter()
        .any(|step| step.recovery_seconds.is_some())
    {
        note += " Recovery lasts from the action to the start of the last final failure.";
    }
    if results
        .steps
        .iter()
        .any(|step| step.action == Action::AwaitFailover.to_string())
    {
        note +=
            " In a step that awaits a database failover, recovery counts from the preceding fault.";
    }
    if results
        .steps
        .iter()
        .any(|step| step.detection_floor_seconds.is_some())
    {
        note += " The detection floor is the time that an ALB with its fastest health check needs to remove an \
                 affected frontend.";
    }
    if results.runs.len() > 1 {
        note += &format!(
            " Failures and recovery are each the worst of {} runs. Zone, window and causes are those of the run with \
             the most final failures.",
            results.runs.len()
        );
    }
    note
}

/// A note that identifies the run shown in a table; empty for a single run.
pub(super) fn last_run_note(results: &Results) -> String {
    match results.runs.len() {
        0 | 1 => String::new(),
        runs => format!(" This shows the last of {runs} runs."),
    }
}

fn cluster(results: &Results) -> Section {
    let row = |(index, step): (usize, &Step)| {
        let (nodes_before, nodes_after) = step.members;
        let before = (step.before.requests > 0).then_some(step.before);
        vec![
            label(index, step),
            format!("{nodes_before} → {nodes_after}"),
            decimal(step.settled_seconds),
            decimal(step.whole_seconds),
            decimal(Some(step.without_leader_seconds)),
            format!(
                "{} → {:.1} → {:.1}",
                decimal(before.map(|sums| 100.0 * sums.hit_ratio)),
                100.0 * step.worst_hit_ratio,
                100.0 * step.after.hit_ratio
            ),
            integer(step.evictions),
            format!(
                "{} → {:.1}",
                decimal(before.map(|sums| sums.p99_us as f64 / 1e3)),
                step.since.p99_us as f64 / 1e3
            ),
            integer(step.cpu_us),
        ]
    };
    Section {
        title: "Cluster and cache",
        note: format!(
            "The cluster is rebalanced when every partition has a live owner and none is moving, and complete when it \
             has all its nodes. The lowest hit ratio is that of a 5 s window.{}",
            last_run_note(results)
        ),
        headers: vec![
            "Step",
            "Nodes",
            "Rebalanced (s)",
            "Complete (s)",
            "No leader (s)",
            "Hit ratio before → lowest → after (%)",
            "Evictions",
            "p99 before → during (ms)",
            "Node CPU per lookup, less idle (µs)",
        ],
        rows: results.steps.iter().enumerate().map(row).collect(),
    }
}

fn joins(results: &Results) -> Section {
    let row = |label: String, join: &Join| {
        let times = [
            join.started,
            join.member,
            join.in_ring,
            join.first,
            join.share,
            join.known,
        ];
        let names = [label, short_name(&join.node).to_owned()];
        names.into_iter().chain(times.map(decimal)).collect()
    };
    let steps = results.steps.iter().enumerate();
    let rows = steps.flat_map(|(index, step)| {
        step.joins
            .iter()
            .map(move |join| row(label(index, step), join))
    });
    Section {
        title: "Node joins",
        note: format!(
            "Times are in seconds since the step's action.{}",
            last_run_note(results)
        ),
        headers: vec![
            "Step",
            "Node",
            "Process started",
            "Raft learner",
            "Promoted",
            "First partition",
            "Full share",
            "Applied by all nodes",
        ],
        rows: rows.collect(),
    }
}
