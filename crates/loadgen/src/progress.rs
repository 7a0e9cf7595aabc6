//! Progress output on stderr: one line redrawn every second on a terminal, otherwise a new line every 10 s.

use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::record::Record;
use super::table::Micros;
use super::worker::SNAPSHOT_INTERVAL;

/// The number of snapshots between lines when stderr is not a terminal.
const SNAPSHOTS_PER_LINE: u64 = 10;

/// A label that the caller updates during the run.
pub(super) type Caption = Arc<Mutex<String>>;

/// Shows the progress of one run.
#[derive(Debug)]
pub(super) struct Progress {
    is_terminal: bool,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    /// Shows the elapsed time out of this total.
    Timed(Duration),
    /// Prints nothing.
    Silent,
    /// Shows the caller's label, for a run without a fixed duration.
    Captioned(Caption),
}

impl Progress {
    /// Creates a display for a run of duration `end`.
    pub(super) fn new(end: Duration) -> Self {
        Self {
            is_terminal: std::io::stderr().is_terminal(),
            mode: Mode::Timed(end),
        }
    }

    /// Creates a display for a run within an experiment.
    pub(super) fn with_caption(caption: Caption) -> Self {
        Self {
            mode: Mode::Captioned(caption),
            ..Self::new(Duration::ZERO)
        }
    }

    /// Creates a display that prints nothing.
    pub(super) fn silent() -> Self {
        Self {
            is_terminal: false,
            mode: Mode::Silent,
        }
    }

    /// Shows the results of the last second and the running totals.
    pub(super) fn report(&self, second: u64, last: &Record, total: &Record) {
        let is_due = second.is_multiple_of(SNAPSHOTS_PER_LINE);
        let is_due = is_due && !matches!(self.mode, Mode::Silent);
        if self.is_terminal {
            write(&format!("\r\x1b[K{}", self.text(second, last, total)));
        } else if is_due {
            write(&format!("{}\n", self.text(second, last, total)));
        }
    }

    /// Clears the progress line.
    pub(super) fn end(&self) {
        if self.is_terminal {
            write("\r\x1b[K");
        }
    }

    fn text(&self, second: u64, last: &Record, total: &Record) -> String {
        let rate = last.completed() as f64 / SNAPSHOT_INTERVAL.as_secs_f64();
        let percent = total.replies.hit_ratio().map(|ratio| ratio * 100.0);
        let hits = match percent {
            Some(hits) => format!("{hits:.1} % hits"),
            None if total.completed() > 0 => "hit ratio unknown".into(),
            None => "no responses".into(),
        };
        let latency = |quantile| Micros(last.latency.value_at_quantile(quantile));
        let warmup = match last.warmup {
            0 => String::new(),
            warmup => format!(", warm-up {warmup}/s"),
        };
        let at = match &self.mode {
            Mode::Timed(end) => format!("{second} s of {:.0}", end.as_secs_f64()),
            Mode::Captioned(caption) => caption.lock().clone(),
            Mode::Silent => String::new(),
        };
        format!(
            "{at}: {rate:.0}/s{warmup}, p50 {}, p99 {}, {} errors, {hits}",
            latency(0.5),
            latency(0.99),
            total.errors(),
        )
    }
}

/// Writes to stderr and ignores errors. `eprint!` would panic on a closed pipe.
fn write(text: &str) {
    let _ignored = std::io::stderr().lock().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_the_last_second_and_all_errors() {
        let progress = Progress {
            is_terminal: false,
            mode: Mode::Timed(Duration::from_secs(60)),
        };
        let mut last = Record::new();
        last.latency.record(250).unwrap();
        last.statuses.insert(200, 1000);
        let mut total = last.clone();
        total.statuses.insert(503, 2);
        total.replies.hit = 9;
        total.replies.miss = 1;
        assert_eq!(
            progress.text(7, &last, &total),
            "7 s of 60: 1000/s, p50 250 µs, p99 250 µs, 2 errors, 90.0 % hits"
        );
    }
}
