//! The goals of the design that this comparison can judge.

use serde::Serialize;

use crate::results::Results;
use crate::{hits, memory, misses, stampede};

/// A goal, and what was measured.
#[derive(Serialize)]
pub(crate) struct Goal {
    pub(crate) goal: String,
    pub(crate) measured: String,
    pub(crate) is_met: bool,
}

/// Judges every part that was measured.
pub(crate) fn all(results: &Results) -> Vec<Goal> {
    let verdicts = results
        .comparisons
        .iter()
        .flat_map(hits::Comparison::verdicts);
    let misses = results.misses.iter().filter_map(|all| batched(all));
    let memory = results.memory.iter().filter_map(|all| per_entry(all));
    let stampede = results.stampede.iter().flatten().take(1).map(one_load);
    verdicts
        .map(|it| compared(&it))
        .chain(misses)
        .chain(memory)
        .chain(stampede)
        .collect()
}

fn compared(verdict: &hits::Verdict<'_>) -> Goal {
    let (title, goal) = (verdict.title(), verdict.goal);
    let [subject, peer] = [verdict.subject, verdict.peer].map(|it| it.contestant.label());
    Goal {
        goal: format!(
            "{title}. {}: {} × {}",
            goal.measure.name(),
            goal.minimum,
            goal.peer.name()
        ),
        measured: format!("{}: {subject} against {peer}", verdict.ratio),
        is_met: verdict.is_met(),
    }
}

fn batched(all: &[misses::Measured]) -> Option<Goal> {
    let ratio = all.last()?.over_single;
    Some(Goal {
        goal: "cold misses in batches: 3 × the loads per second of one statement per key".into(),
        measured: format!("{ratio:.2} ×"),
        is_met: ratio >= 3.0,
    })
}

fn per_entry(all: &[memory::Measured]) -> Option<Goal> {
    let of = |name| Some(all.iter().find(|it| it.name == name)?.resident);
    let ratio = of("gcache")? / of("Redis")?;
    Some(Goal {
        goal: "memory beyond the payload per entry: at most 1.3 × Redis".into(),
        measured: format!("{ratio:.2} × Redis"),
        is_met: ratio <= 1.3,
    })
}

fn one_load(ours: &stampede::Measured) -> Goal {
    let bound_ms = stampede::LOAD.as_secs_f64() * 1e3 * 0.2;
    Goal {
        goal: "stampede: 1 load; p99 beyond the load and the same callers' warm p99 at most 0.2 × the load"
            .into(),
        measured: format!(
            "{} loads; {:.1} ms of {bound_ms:.0}",
            ours.loads, ours.excess_ms
        ),
        is_met: ours.loads == 1 && ours.excess_ms <= bound_ms,
    }
}
