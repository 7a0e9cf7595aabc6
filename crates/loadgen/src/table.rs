//! Renders a report as human-readable text. Pure.

use std::fmt::{self, Display, Formatter};

use bytesize::ByteSize;

use super::failures::FailureCount;
use super::marks::MarkCounts;
use super::report::{Latency, Outcome, Report, RunParameters};
use super::verify::Verification;
use super::workload::Workload;

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.write_table(f, &MarkCounts::default())
    }
}

impl Report {
    fn write_table(&self, f: &mut Formatter<'_>, marks: &MarkCounts) -> fmt::Result {
        writeln!(f, "{}\n", self.plan)?;
        let end = if self.interrupted {
            ", interrupted"
        } else {
            ""
        };
        line(
            f,
            "measured",
            format_args!("{:.1} s{end}", self.measured_seconds),
        )?;
        line(
            f,
            "requests",
            format_args!(
                "{}: {} completed, {} failed",
                self.requests, self.answered_requests, self.failed_requests
            ),
        )?;
        for (name, count) in [
            ("unsent", self.unsent_requests),
            ("unfinished", self.unfinished_requests),
            ("warm-up", self.warmup_requests),
        ] {
            if count > 0 {
                line(f, name, format_args!("{count}"))?;
            }
        }
        let rate = format!("{:.1} responses/s", self.answered_per_second);
        match self.plan.rate_per_second {
            Some(intended) => line(f, "rate", format_args!("{rate} (target {intended}/s)"))?,
            None => line(f, "rate", format_args!("{rate}"))?,
        }
        if self.plan.rate_per_second.is_some() {
            let lag = Micros(self.greatest_lag_us);
            let late = self.late_requests;
            let lag = format_args!("{late} by more than 1 ms, maximum lag {lag}");
            line(f, "sent late", lag)?;
        }
        line(f, "connects", format_args!("{}", self.connects))?;
        line(f, "bodies", ByteSize(self.body_bytes))?;
        let from = match self.plan.pacing {
            "open" => "from the scheduled send time to the end of the response",
            _ => "service time: from sending the request to the end of the response",
        };
        line(f, "latency", from)?;
        match &self.latency_us {
            Some(latency) => latencies(f, latency)?,
            None => line(f, "", "none: no responses")?,
        }
        line(f, "statuses", counts(self.statuses.iter()))?;
        line(f, "failures", counts(self.failures.iter()))?;
        let replies = self.replies.named();
        let marks = marks
            .iter()
            .filter(|(mark, _)| replies.iter().all(|(name, _)| name != mark));
        line(f, "replies", counts(replies.into_iter().chain(marks)))?;
        if let Some(ratio) = self.hit_ratio {
            line(f, "hit ratio", format_args!("{:.2} %", ratio * 100.0))?;
        }
        self.verification
            .as_ref()
            .map_or(Ok(()), |result| verification(f, result))
    }
}

/// The report, followed by any RESP errors, workload options and replica reads, and by the failure counts if the run
/// used failover.
impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.report.write_table(f, &self.marks)?;
        if !self.resp_errors.is_empty() {
            line(f, "errors", counts(self.resp_errors.iter()))?;
        }
        if self.workload != Workload::default() {
            line(f, "workload", self.workload)?;
        }
        if self.replica_reads > 0 {
            line(
                f,
                "replica",
                format_args!("{} marked reads", self.replica_reads),
            )?;
        }
        let Some(failover) = self.failures.failover else {
            return Ok(());
        };
        let first_attempts = self.describe(self.failures.first_attempt_failures);
        let finals = self.describe(self.failures.final_failures);
        let actions = [
            ("hedges", failover.hedges),
            ("retries", failover.retries),
            ("overtaken", failover.overtaken),
            ("denied", failover.denied),
        ];
        line(f, "failover", counts(actions.into_iter()))?;
        line(
            f,
            "",
            format_args!("first-attempt failures {first_attempts}"),
        )?;
        line(f, "", format_args!("final failures         {finals}"))
    }
}

impl Outcome {
    fn describe(&self, failed: FailureCount) -> String {
        let Some(last_start) = failed.last_start_unix_ms else {
            return "0".into();
        };
        let percent = 100.0 * failed.requests as f64 / self.report.requests as f64;
        let seconds = last_start.saturating_sub(self.start_unix_ms) as f64 / 1e3;
        format!(
            "{} ({percent:.3} %), the last started at {seconds:.2} s",
            failed.requests
        )
    }
}

/// The options that were given.
impl Display for Workload {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ratio = self.delete_ratio;
        let parts = [
            self.command.map(|command| command.to_string()),
            self.pipeline.map(|depth| format!("pipeline {depth}")),
            (ratio > 0.0).then(|| format!("delete ratio {ratio}")),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        f.write_str(&parts.join(" · "))
    }
}

/// The plan, in one line.
impl Display for RunParameters {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match (self.rate_per_second, &self.arrivals) {
            (Some(rate), Some(arrivals)) => write!(f, "open loop: {rate} requests/s, {arrivals}")?,
            _ => write!(f, "closed loop: {} connections", self.connections)?,
        }
        write!(
            f,
            "; {} over {} keys of {} at {}; seed {}",
            self.distribution,
            self.keys,
            self.group,
            self.urls.join(", "),
            self.seed
        )
    }
}

fn line(f: &mut Formatter<'_>, name: &str, value: impl Display) -> fmt::Result {
    writeln!(f, "  {name:<10} {value}")
}

fn latencies(f: &mut Formatter<'_>, latency: &Latency) -> fmt::Result {
    let mean = latency.mean.round() as u64;
    for (name, us) in [
        ("min", latency.min),
        ("p50", latency.p50),
        ("p90", latency.p90),
        ("p99", latency.p99),
        ("p99.9", latency.p99_9),
        ("max", latency.max),
        ("mean", mean),
    ] {
        line(
            f,
            "",
            format_args!("{name:<6} {:>12}", Micros(us).to_string()),
        )?;
    }
    Ok(())
}

/// Lists the nonzero counts with their names.
fn counts<N: Display>(entries: impl Iterator<Item = (N, impl std::borrow::Borrow<u64>)>) -> String {
    let nonzero = entries.filter(|(_, count)| *count.borrow() > 0);
    let parts: Vec<_> = nonzero
        .map(|(name, count)| format!("{name} {}", count.borrow()))
        .collect();
    if parts.is_empty() {
        "none".into()
    } else {
        parts.join(" · ")
    }
}

fn verification(f: &mut Formatter<'_>, result: &Verification) -> fmt::Result {
    line(
        f,
        "verified",
        format_args!(
            "{} keys, {} different; {} changed during the run",
            result.keys_compared, result.keys_different, result.keys_changed
        ),
    )?;
    for difference in &result.differences {
        let length = |bytes: Option<u64>| match bytes {
            Some(bytes) => format!("{bytes} bytes"),
            None => "no such key".to_owned(),
        };
        line(
            f,
            "",
            format_args!(
                "{:?}: served {}, the origin has {}",
                difference.key,
                length(difference.served_bytes),
                length(difference.origin_bytes)
            ),
        )?;
    }
    match &result.failure {
        Some(failure) => line(
            f,
            "",
            format_args!("{} keys not compared: {failure}", result.keys_failed),
        ),
        None => Ok(()),
    }
}

/// A duration in microseconds, displayed in µs, ms or s.
pub(super) struct Micros(pub(super) u64);

impl Display for Micros {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            us @ ..1000 => write!(f, "{us} µs"),
            us @ ..10_000_000 => write!(f, "{:.2} ms", us as f64 / 1e3),
            us => write!(f, "{:.1} s", us as f64 / 1e6),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::super::failures::{Client, FailureCounters};
    use super::super::report::tests::sample_report;
    use super::*;

    #[test]
    fn the_table_shows_all_of_an_eventful_run() {
        let expected = "\
open loop: 1000 requests/s, even; zipf:0.99 over 1000 keys of scores at http://127.0.0.1:9999; seed 1

  measured   10.0 s
  requests   1010: 1000 completed, 4 failed
  unsent     6
  rate       100.0 responses/s (target 1000/s)
  sent late  7 by more than 1 ms, maximum lag 2.35 ms
  connects   12
  bodies     5.0 MiB
  latency    from the scheduled send time to the end of the response
             min            1 µs
             p50          500 µs
             p90          900 µs
             p99          990 µs
             p99.9        999 µs
             max         1.00 ms
             mean         501 µs
  statuses   200 990 · 503 10
  failures   connect 1 · timeout 3
  replies    hit 890 · stale 10 · miss 90 · untold 10 · stored 89 · standby 5
  hit ratio  90.00 %
  verified   400 keys, 1 different; 2 changed during the run
             \"key-7\": served 3 bytes, the origin has no such key
";
        assert_eq!(sample_report().to_string(), expected);
    }

    #[test]
    fn failure_counts_follow_the_report_only_with_failover() {
        let mut counters = FailureCounters::default();
        counters.first_attempts.count(Duration::from_millis(2500));
        counters.failover.hedges = 2;
        let text = |client| {
            let outcome = Outcome {
                report: sample_report(),
                failures: counters.report(client, 7000),
                start_unix_ms: 7000,
                replica_reads: 0,
                marks: MarkCounts::default(),
                workload: Workload::default(),
                resp_errors: BTreeMap::new(),
            };
            outcome
                .to_string()
                .replace(&sample_report().to_string(), "")
        };
        assert_eq!(text(Client::NoRetries), "");
        let expected = "  failover   hedges 2
             first-attempt failures 1 (0.099 %), the last started at 2.50 s
             final failures         0
";
        assert_eq!(text(Client::Failover), expected);
    }

    #[test]
    fn amounts_are_shown_in_human_readable_units() {
        for (us, expected) in [(999, "999 µs"), (1500, "1.50 ms"), (12_000_000, "12.0 s")] {
            assert_eq!(Micros(us).to_string(), expected);
        }
    }
}
