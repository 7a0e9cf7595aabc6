//! The result of an experiment in one sentence and one chart. Pure.
//!
//! Both are derived from the measurements, not from the experiment's name, so they also work for custom scenarios.

use super::bars::{Bar, BarChart, Group};
use super::step_tables::{detection_floor, label};
use super::tables::{WorkloadResult, by_workload, workload_name};
use super::text::{count, count_with_unit, printable, significant};
use super::worst::{self, Failures, StepRuns};
use crate::experiments::analysis::record::{Record, Step, Wave};
use crate::experiments::analysis::results::Results;

/// The result in one sentence, without control characters.
pub fn headline(results: &Results) -> String {
    let sentence = waves_sentence(results)
        .or_else(|| steps_sentence(results))
        .or_else(|| cost_sentence(results))
        .or_else(|| throughput_sentence(results));
    printable(&sentence.unwrap_or_else(|| "Nothing was measured".into())) + "."
}

/// The chart that accompanies the [`headline`]; `None` if nothing was measured.
pub(super) fn chart(results: &Results) -> Option<BarChart> {
    let charts = [
        waves_chart(results),
        steps_chart(results),
        cost_chart(results),
        throughput_chart(results),
    ];
    charts.into_iter().find(|chart| !chart.groups.is_empty())
}

fn linear(title: &str, series: &[&str], groups: Vec<Group>) -> BarChart {
    BarChart {
        title: title.into(),
        series: series.iter().map(ToString::to_string).collect(),
        is_logarithmic: false,
        groups,
    }
}

fn count_bar(value: u64) -> Bar {
    Bar {
        value: value as f64,
        label: count(value),
    }
}

fn percent_bar(value: f64) -> Bar {
    Bar {
        value,
        label: format!("{}%", significant(value, 3)),
    }
}

fn callers(wave: &Wave) -> u64 {
    wave.callers as u64 * wave.times
}

fn waves_sentence(results: &Results) -> Option<String> {
    results.waves.first()?;
    let sum = |field: fn(&Wave) -> u64| results.waves.iter().map(field).sum::<u64>();
    let has_database = results.waves.iter().any(|wave| wave.max_connections > 0.0);
    let mut sentence = format!(
        "{} of {} caused {} to the {}",
        count_with_unit(sum(callers), "callers"),
        count_with_unit(sum(|wave| wave.keys * wave.times), "keys"),
        count_with_unit(sum(|wave| wave.loaded_keys as u64), "queries"),
        if has_database { "database" } else { "origin" },
    );
    let errors = sum(|wave| {
        if wave.is_answered {
            wave.refused + wave.failed
        } else {
            0
        }
    });
    if errors > 0 {
        sentence += &format!(
            ", and {} got an error for a key that could be loaded",
            count(errors)
        );
    }
    if results.runs.len() > 1 {
        sentence += &format!(" (last of {} runs)", results.runs.len());
    }
    Some(sentence)
}

fn waves_chart(record: &Record) -> BarChart {
    let group = |wave: &Wave| Group {
        label: match wave.times {
            1 => wave.what.clone(),
            rounds => format!("{} × {}", wave.what, count(rounds)),
        },
        bars: vec![count_bar(callers(wave)), count_bar(wave.loaded_keys as u64)],
    };
    BarChart {
        is_logarithmic: true,
        ..linear(
            "Callers and queries of each wave × rounds (logarithmic scale)",
            &["callers", "queries"],
            record.waves.iter().map(group).collect(),
        )
    }
}

fn steps_sentence(results: &Results) -> Option<String> {
    let steps = worst::steps(results);
    let share = |step: &StepRuns<'_>| step.final_failures().percent();
    let worst = steps.iter().max_by(|a, b| share(a).total_cmp(&share(b)))?;
    let mut scope = count_with_unit(steps.len() as u64, "steps");
    if results.runs.len() > 1 {
        scope = format!("{} runs of {scope}", results.runs.len());
    }
    Some(if worst.final_failures().failed > 0 {
        failure_sentence(worst, &scope) + &recovery_clause(&steps).unwrap_or_default()
    } else {
        success_sentence(&steps, &scope)
    })
}

fn failure_sentence(worst: &StepRuns<'_>, scope: &str) -> String {
    let failures = worst.final_failures();
    format!(
        "In {scope}, at worst {}% of requests failed ({} of {} in \"{}\")",
        significant(failures.percent(), 3),
        count(failures.failed),
        count(failures.requests),
        worst.last.what,
    )
}

fn recovery_clause(steps: &[StepRuns<'_>]) -> Option<String> {
    let runs = steps.iter().flat_map(|step| &step.runs);
    let recoveries = runs.filter_map(|step| Some((step.recovery_seconds?, *step)));
    let (seconds, step) = recoveries.max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    let floor = detection_floor(step).map(|floor| format!(" (ALB detection floor: {floor} s)"));
    Some(format!(
        ", and the longest recovery took {seconds:.1} s{}",
        floor.unwrap_or_default()
    ))
}

fn success_sentence(steps: &[StepRuns<'_>], scope: &str) -> String {
    let all = || steps.iter().flat_map(|step| step.runs.iter().copied());
    let requests: u64 = all().map(|step| step.since.requests).sum();
    let mut sentence = format!(
        "None of {} failed in {scope}",
        count_with_unit(requests, "requests")
    );
    let sizes = || all().map(|step| step.members.1);
    if let Some((min_nodes, max_nodes)) = sizes()
        .min()
        .zip(sizes().max())
        .filter(|(min_nodes, max_nodes)| min_nodes < max_nodes)
    {
        sentence += &format!(" with {min_nodes} to {max_nodes} nodes");
    }
    let retried: u64 = all().filter_map(|step| step.first_attempt_failed).sum();
    if retried > 0 {
        sentence += &format!(", but {} needed more than one attempt", count(retried));
    }
    // A cold cache evicts the entries of earlier steps, even if its own keys fit.
    let evicting = || {
        all()
            .filter(|step| !step.is_cold && step.evictions.is_some_and(|evictions| evictions > 0.0))
    };
    let hit_ratio = |step: &Step| {
        let nodes = count_with_unit(step.members.1 as u64, "nodes");
        format!("{:.0}% on {nodes}", 100.0 * step.after.hit_ratio)
    };
    let smallest = evicting().min_by_key(|step| step.members.1);
    let largest = evicting().max_by_key(|step| step.members.1);
    if let Some((smallest, largest)) = smallest.zip(largest) {
        sentence += &format!(
            "; with a working set larger than memory, the hit ratio was {}",
            hit_ratio(smallest)
        );
        if largest.members.1 > smallest.members.1 {
            sentence += &format!(" and {}", hit_ratio(largest));
        }
    }
    sentence
}

/// Failed requests by step or, if no attempt failed, the hit ratio.
fn steps_chart(results: &Results) -> BarChart {
    let steps = worst::steps(results);
    let draw = |title: &str, series: &[&str], bars: &dyn Fn(&StepRuns<'_>) -> Vec<f64>| {
        let groups = steps.iter().enumerate().map(|(index, step)| Group {
            label: label(index, step.last),
            bars: bars(step).into_iter().map(percent_bar).collect(),
        });
        let title = match results.runs.len() {
            0 | 1 => title.to_owned(),
            runs => format!("{title}, worst of {runs} runs"),
        };
        linear(&title, series, groups.collect())
    };
    let first = |step: &StepRuns<'_>| step.first_attempt_failures().map(Failures::percent);
    let last = |step: &StepRuns<'_>| step.final_failures().percent();
    if steps
        .iter()
        .any(|step| first(step).is_some_and(|first| first > last(step)))
    {
        let bars =
            |step: &StepRuns<'_>| vec![first(step).unwrap_or_else(|| last(step)), last(step)];
        draw(
            "Failed requests in each step",
            &["first attempt", "final"],
            &bars,
        )
    } else if steps.iter().any(|step| last(step) > 0.0) {
        draw("Failed requests in each step", &["failed"], &|step| {
            vec![last(step)]
        })
    } else {
        let bars = |step: &StepRuns<'_>| vec![100.0 * step.lowest(|run| run.worst_hit_ratio)];
        draw(
            "Lowest hit ratio over 5 s in each step",
            &["hit ratio"],
            &bars,
        )
    }
}

fn cost_sentence(record: &Record) -> Option<String> {
    let mut cheapest = by_workload(record);
    cheapest.retain(|result| result.is_cheapest);
    cheapest.dedup_by_key(|result| result.served.workload.clone());
    let first = cheapest.first()?;
    let sizes = if cheapest
        .iter()
        .all(|result| result.stage.what == first.stage.what)
    {
        format!("{} for every workload", first.stage.what)
    } else {
        let describe = |result: &WorkloadResult<'_>| {
            format!("{} for {}", result.stage.what, workload_name(result.served))
        };
        cheapest.iter().map(describe).collect::<Vec<_>>().join(", ")
    };
    let highest = cheapest
        .iter()
        .map(|result| result.served.usd_per_hour)
        .fold(0.0, f64::max);
    // The record does not store the request rate that the prices assume, so derive it from the ratio of the two costs.
    let rate = first.served.usd_per_hour / first.served.usd_per_million * 1e6 / 3600.0;
    Some(format!(
        "At {} requests/s, nodes and database cost least with {sizes}: at most {highest:.3} USD per hour",
        count(rate.round() as u64)
    ))
}

fn cost_chart(record: &Record) -> BarChart {
    let group = |result: WorkloadResult<'_>| Group {
        label: format!("{}, {}", workload_name(result.served), result.stage.what),
        bars: vec![Bar {
            value: result.served.usd_per_hour,
            label: result.cost(),
        }],
    };
    let groups = by_workload(record).into_iter().map(group).collect();
    linear("Cost of nodes and database", &["USD per hour"], groups)
}

/// The name and the lookups per second of each stage whose nodes were queried directly.
fn throughputs(record: &Record) -> impl Iterator<Item = (&str, u64)> {
    let stages = record.stages.iter();
    stages.filter_map(|stage| Some((stage.what.as_str(), stage.direct?.lookups_per_second as u64)))
}

fn throughput_sentence(record: &Record) -> Option<String> {
    let (stage, lookups) = throughputs(record).max_by_key(|(_, lookups)| *lookups)?;
    Some(format!(
        "Queried directly, the nodes served up to {} lookups/s ({stage})",
        count(lookups)
    ))
}

fn throughput_chart(record: &Record) -> BarChart {
    let groups = throughputs(record).map(|(stage, lookups)| Group {
        label: stage.into(),
        bars: vec![count_bar(lookups)],
    });
    linear(
        "Throughput of nodes that are queried directly",
        &["lookups/s"],
        groups.collect(),
    )
}
