//! Measures whether the node is starved of CPU, and how busy its workers are, for the leader.
//!
//! The kernel runs an idle thread promptly even if it would starve a busy one. So while a member has no partitions,
//! every node also measures how long a fixed amount of work takes. A drained node would otherwise seem to recover as soon
//! as its load is gone.

use std::collections::VecDeque;
use std::hint::spin_loop;
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::control_state::ControlState;
use super::member::Renewer;
use gcache_core::topology::leader::LoadReport;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_runtime::net::{Core, Cores};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

const INTERVAL: Duration = Duration::from_millis(200);

/// The interval after a sample with no load, and no stall beyond the timer's precision.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_STALL: Duration = Duration::from_millis(5);

/// A report has the medians of so many samples, which ignores a single pause.
const WINDOW: usize = 3;

/// The CPU time of each test, and its frequency: under 2% of a core.
const TEST_WORK: Duration = Duration::from_millis(10);
const SAMPLES_PER_TEST: u64 = 3;

/// The test ends after this time at the latest, which already shows that the node is slow.
const TEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts the probe on the first worker, which is always active. A node with a fixed view needs none.
pub(super) fn start(control_state: &ControlState, cores: &Cores, shutdown: &Shutdown) {
    let Some(renewer) = control_state.renewer.clone() else {
        return;
    };
    let views = control_state.view.clone();
    let (probe, stop) = (run(renewer, views, cores.clone()), shutdown.clone());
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

/// Whether a member is up without partitions, while another has some.
fn has_empty_member(view: &View) -> bool {
    let mut has_partitions = vec![false; view.members().len()];
    for owner in view.routes().filter_map(|route| route.owner) {
        has_partitions[owner.get()] = true;
    }
    let mut members = view.members().iter().zip(&has_partitions);
    has_partitions.contains(&true)
        && members.any(|(member, has)| member.status == MemberStatus::Up && !has)
}

/// The latest samples of one measurement.
#[derive(Default)]
struct Window(VecDeque<u32>);

impl Window {
    fn push(&mut self, sample: u32) {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// `None` until the window is full.
    fn median(&self) -> Option<u32> {
        let mut samples: Vec<u32> = self.0.iter().copied().collect();
        samples.sort_unstable();
        (samples.len() == WINDOW).then(|| samples[WINDOW / 2])
    }
}

async fn run(renewer: Arc<Renewer>, mut views: watch::Receiver<Arc<View>>, cores: Cores) {
    let [mut stalls, mut utilization, mut work_delays]: [Window; 3] = Default::default();
    views.mark_changed();
    let (mut tests_work, mut interval) = (false, INTERVAL);
    for number in 0_u64.. {
        // A single member has no peer that could take its partitions.
        let has_peers = |view: &Arc<View>| view.members().len() > 1;
        if !has_peers(&views.borrow()) {
            if views.wait_for(has_peers).await.is_err() {
                return std::future::pending().await;
            }
            views.mark_changed();
        }
        let (stall, busy_percent) = sample(&cores, interval).await;
        stalls.push(millis(stall));
        utilization.push(busy_percent);
        if views.has_changed().unwrap_or(false) {
            let view = Arc::clone(&views.borrow_and_update());
            tests_work = has_empty_member(&view);
        }
        let is_idle =
            busy_percent == 0 && stall < IDLE_STALL && !tests_work && stalls.median().is_some();
        interval = if is_idle { IDLE_INTERVAL } else { INTERVAL };
        if !tests_work {
            work_delays.0.clear();
        } else if number.is_multiple_of(SAMPLES_PER_TEST) {
            work_delays.push(millis(
                spawn_blocking(time_test_work).await.unwrap_or_default(),
            ));
        }
        if let (Some(stall_ms), Some(busy_percent)) = (stalls.median(), utilization.median()) {
            renewer.report_load(LoadReport {
                stall_ms,
                busy_percent,
                work_delay_ms: work_delays.median(),
            });
        }
    }
}

/// Returns the stall, and the utilization in percent.
async fn sample(cores: &Cores, interval: Duration) -> (Duration, u32) {
    let (began, cpu_before, busy_before) = (Instant::now(), thread_cpu(), busy(cores));
    sleep(interval).await;
    let elapsed = began.elapsed();
    // A worker that its own requests keep busy is late too, but moving those requests would only move the problem.
    let stall = elapsed.saturating_sub(interval + thread_cpu().saturating_sub(cpu_before));
    let capacity_us = elapsed.as_micros() * cores.count() as u128;
    let busy_percent =
        100 * busy(cores).saturating_sub(busy_before).as_micros() / capacity_us.max(1);
    (stall, busy_percent.min(100) as u32)
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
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
