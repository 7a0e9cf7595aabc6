//! Measures whether the node is starved of CPU, and how busy its workers are, for the leader.
//!
//! The kernel runs an idle thread promptly even if it would starve a busy one. So a node that was drained for being slow
//! measures how long a fixed amount of work takes instead, or it would seem to recover as soon as its load is gone.

use std::collections::VecDeque;
use std::hint::spin_loop;
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::control_state::ControlState;
use super::local_id::LocalId;
use super::member::Renewer;
use crate::net::{Core, Cores};
use crate::shutdown::Shutdown;
use crate::task::spawn_blocking;
use crate::topology::leader::LoadReport;
use crate::topology::view::View;

const INTERVAL: Duration = Duration::from_millis(200);

/// A report has the medians of so many samples, which ignores a single pause.
const WINDOW: usize = 3;

/// The CPU time of each test while the node is drained.
const TEST_WORK: Duration = Duration::from_millis(10);

/// The test ends after this time at the latest, which already shows that the node is slow.
const TEST_TIMEOUT: Duration = Duration::from_millis(200);

/// A node that loses all its partitions within this time of being slow assumes that it was drained.
const DRAIN_WINDOW: Duration = Duration::from_secs(30);

/// Starts the probe on the first worker, which is always active. A node with a fixed view needs none.
pub(super) fn start(control_state: &ControlState, cores: &Cores, shutdown: &Shutdown) {
    let Some(renewer) = control_state.renewer.clone() else {
        return;
    };
    let (me, view) = (control_state.me.clone(), control_state.view.clone());
    let (probe, stop) = (run(renewer, me, view, cores.clone()), shutdown.clone());
    cores
        .first()
        .of(shutdown)
        .spawn_critical("load probe", async move {
            tokio::select! {
                () = probe => {}
                () = stop.begun() => {}
            }
        });
}

/// Infers whether the leader has drained this node, which the topology does not record.
#[derive(Default)]
struct DrainDetector {
    slow_at: Option<Instant>,
    has_had_partitions: bool,
    is_drained: bool,
}

impl DrainDetector {
    /// `has_partitions` is `None` if the node is not a member.
    fn observe(&mut self, now: Instant, is_slow: bool, has_partitions: Option<bool>) {
        self.has_had_partitions |= has_partitions == Some(true);
        // A new node is often slow while it starts. On a busy host, the stricter test would then keep it empty.
        if is_slow && self.has_had_partitions {
            self.slow_at = Some(now);
        }
        let was_slow = self.slow_at.is_some_and(|at| now - at < DRAIN_WINDOW);
        self.is_drained = (self.is_drained || was_slow) && has_partitions == Some(false);
    }
}

async fn run(renewer: Arc<Renewer>, me: LocalId, view: watch::Receiver<Arc<View>>, cores: Cores) {
    let has_partitions = || {
        let view = Arc::clone(&view.borrow());
        let member = view.index_of(me.get())?;
        Some(view.routes().any(|route| route.owner == Some(member)))
    };
    let mut samples = VecDeque::with_capacity(WINDOW);
    let mut detector = DrainDetector::default();
    loop {
        if samples.len() == WINDOW {
            samples.pop_front();
        }
        samples.push_back(sample(&cores, detector.is_drained).await);
        if samples.len() == WINDOW {
            let report = LoadReport {
                stall_ms: median(samples.iter().map(|sample| sample.stall_ms)),
                busy_percent: median(samples.iter().map(|sample| sample.busy_percent)),
            };
            detector.observe(Instant::now(), report.is_slow(), has_partitions());
            renewer.report_load(report);
        }
    }
}

async fn sample(cores: &Cores, is_drained: bool) -> LoadReport {
    let (began, cpu_before, busy_before) = (Instant::now(), thread_cpu(), busy(cores));
    sleep(INTERVAL).await;
    let elapsed = began.elapsed();
    // A worker that its own requests keep busy is late too, but moving those requests would only move the problem.
    let mut stall = elapsed.saturating_sub(INTERVAL + thread_cpu().saturating_sub(cpu_before));
    let capacity_us = elapsed.as_micros() * cores.count() as u128;
    let busy_percent =
        100 * busy(cores).saturating_sub(busy_before).as_micros() / capacity_us.max(1);
    if is_drained {
        stall = stall.max(spawn_blocking(time_test_work).await.unwrap_or_default());
    }
    LoadReport {
        stall_ms: u32::try_from(stall.as_millis()).unwrap_or(u32::MAX),
        busy_percent: busy_percent.min(100) as u32,
    }
}

/// Uses [`TEST_WORK`] of CPU time, and returns how much longer that took.
fn time_test_work() -> Duration {
    let (began, cpu_before) = (Instant::now(), thread_cpu());
    // Without a CPU clock, the time is zero and would never advance.
    let is_done = || cpu_before.is_zero() || thread_cpu().saturating_sub(cpu_before) >= TEST_WORK;
    while !is_done() && began.elapsed() < TEST_TIMEOUT {
        spin_loop();
    }
    began.elapsed().saturating_sub(TEST_WORK)
}

fn thread_cpu() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// The total busy time of all workers.
fn busy(cores: &Cores) -> Duration {
    cores.iter().map(Core::busy_time).sum()
}

fn median(samples: impl Iterator<Item = u32>) -> u32 {
    let mut samples: Vec<u32> = samples.collect();
    samples.sort_unstable();
    samples[samples.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each observation has its time in seconds, whether the node is slow, and whether it has partitions.
    fn is_drained_after(observations: &[(u64, bool, Option<bool>)]) -> bool {
        let (start, mut detector) = (Instant::now(), DrainDetector::default());
        for &(seconds, is_slow, has_partitions) in observations {
            let now = start + Duration::from_secs(seconds);
            detector.observe(now, is_slow, has_partitions);
        }
        detector.is_drained
    }

    #[test]
    fn a_slow_start_is_not_a_drain() {
        for has_partitions in [None, Some(false)] {
            let start = [(0, true, has_partitions), (1, false, Some(false))];
            assert!(!is_drained_after(&start));
        }
    }

    #[test]
    fn a_slow_owner_is_drained_until_it_has_partitions_again() {
        let (slow, emptied) = ((0, true, Some(true)), (5, false, Some(false)));
        assert!(is_drained_after(&[slow, emptied, (99, false, Some(false))]));
        assert!(!is_drained_after(&[slow, emptied, (99, false, Some(true))]));
        assert!(!is_drained_after(&[slow, (99, false, Some(false))]));
        // After a failover, a starved node may learn of both at once.
        let failover = [(0, false, Some(true)), (5, true, Some(false))];
        assert!(is_drained_after(&failover));
    }
}
