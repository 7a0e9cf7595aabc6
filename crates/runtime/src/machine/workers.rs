//! Measures the worker threads and the machine's CPUs, and applies the decisions of the [scaling policy](super::scaling).

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use procfs::process::Process;
use procfs::{CurrentSI, KernelStats};
use tokio::time::{Instant, sleep};

use super::IDLE_UTILIZATION;
use super::scaling::{Cpus, SAMPLE_INTERVAL, Sample, Scaler};
use crate::metrics::Registry;
use crate::net::{Core, Cores, Placement, THREAD_PREFIX};
use crate::shutdown::Shutdown;

/// The time between two samples while the only active worker is idle.
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The environment variable that varies the active worker count regardless of load, to test connection migration.
const ROTATE_VARIABLE: &str = "GCACHE_TEST_ROTATE_WORKERS";
const ROTATE_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the test mode that rotates connections among workers is enabled.
pub fn rotates_workers() -> bool {
    std::env::var_os(ROTATE_VARIABLE).is_some()
}

/// Exports the workers' metrics. If `cores` are adaptive, also scales them with the load until shutdown.
pub fn scale_workers(cores: &Cores, registry: &Registry, shutdown: &Shutdown) {
    let active = registry.gauge("gcache_process_active_workers", &[]);
    let moves = registry.counter("gcache_process_connection_moves_total", &[]);
    let cpu = registry.seconds_total("gcache_process_worker_cpu_seconds_total", &[]);
    let scraped = cores.clone();
    registry.on_scrape(move || {
        let placement = scraped.placement();
        active.set(placement.map_or(scraped.count(), Placement::active) as f64);
        moves.absolute(placement.map_or(0, Placement::moves));
        if let Some(time) = cpu_time() {
            cpu.absolute(time);
        }
        true
    });
    let cores = cores.clone();
    shutdown.spawn_critical_loop("worker scaler", async move {
        match cores.placement() {
            Some(placement) if rotates_workers() => rotate(&cores, placement).await,
            Some(placement) => scale(&cores, placement).await,
            None => std::future::pending().await,
        }
    });
}

/// The CPU time of all workers. `None` if the kernel does not report it.
fn cpu_time() -> Option<Duration> {
    let threads = Process::myself().ok()?.tasks().ok()?.flatten();
    let workers = threads.filter(|it| it.stat().is_ok_and(|it| it.comm.starts_with(THREAD_PREFIX)));
    let times = workers.map(|it| Some(Duration::from_nanos(it.schedstat().ok()?.sum_exec_runtime)));
    times.sum()
}

async fn rotate(cores: &Cores, placement: &Placement) {
    loop {
        sleep(ROTATE_INTERVAL).await;
        placement.redistribute(placement.active() % cores.count() + 1);
    }
}

async fn scale(cores: &Cores, placement: &Placement) {
    let mut scaler = Scaler::new(cores.count());
    let allowed = allowed_cpus();
    let mut previous = Reading::take(cores, &allowed);
    let mut interval = SAMPLE_INTERVAL;
    loop {
        sleep(interval).await;
        let (reading, before) = (Reading::take(cores, &allowed), placement.active());
        let sample = reading.since(&previous, before);
        let is_idle = matches!(sample.utilization[..], [busy] if busy < IDLE_UTILIZATION);
        interval = if is_idle {
            IDLE_SAMPLE_INTERVAL
        } else {
            SAMPLE_INTERVAL
        };
        if let Some(active) = scaler.observe(&sample) {
            placement.redistribute(active);
            tracing::debug!(before, active, "redistributing connections over workers");
        }
        previous = reading;
    }
}

/// The numbers of the CPUs that the process may run on. Empty if they are unknown.
fn allowed_cpus() -> Vec<usize> {
    let status = Process::myself().and_then(|process| process.status());
    let ranges = status.ok().and_then(|status| status.cpus_allowed_list);
    let ranges = ranges.into_iter().flatten();
    let cpus = ranges.flat_map(|(first, last)| first..=last);
    cpus.map(|cpu| cpu as usize).collect()
}

/// Cumulative times at one instant.
struct Reading {
    at: Instant,
    /// Busy time per worker.
    busy: Vec<Duration>,
    cpus: Option<CpuTimes>,
    connections: usize,
}

#[derive(Clone, Copy)]
struct CpuTimes {
    count: usize,
    /// The idle time of the allowed CPUs plus the CPU time of this process.
    available: Duration,
}

impl Reading {
    fn take(cores: &Cores, allowed: &[usize]) -> Self {
        Self {
            at: Instant::now(),
            busy: cores.iter().map(Core::busy_time).collect(),
            cpus: CpuTimes::read(allowed),
            connections: cores.connections(),
        }
    }

    /// The sample of the first `active` workers for the time since `earlier`.
    fn since(&self, earlier: &Self, active: usize) -> Sample {
        let elapsed = self.at - earlier.at;
        let share =
            |now: Duration, then: Duration| now.saturating_sub(then).div_duration_f64(elapsed);
        let busy = self.busy.iter().zip(&earlier.busy).take(active);
        Sample {
            connections: self.connections,
            utilization: busy
                .map(|(now, then)| share(*now, *then).min(1.0))
                .collect(),
            cpus: self.cpus.zip(earlier.cpus).map(|(now, then)| Cpus {
                count: now.count,
                available: share(now.available, then.available),
            }),
        }
    }
}

impl CpuTimes {
    fn read(allowed: &[usize]) -> Option<Self> {
        let stats = KernelStats::current().ok()?;
        let cpus = || allowed.iter().filter_map(|cpu| stats.cpu_time.get(*cpu));
        let idle_ms: u64 = cpus()
            .map(|cpu| cpu.idle_ms() + cpu.iowait_ms().unwrap_or(0))
            .sum();
        let process_time = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).ok()?;
        // Some sandboxes report zero for every CPU.
        (idle_ms > 0).then(|| Self {
            count: cpus().count(),
            available: Duration::from_millis(idle_ms) + Duration::from(process_time),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_time_in_which_a_worker_runs_a_task_counts_as_busy() {
        const WORK: Duration = Duration::from_millis(20);
        let cores = Cores::start_adaptive(2).unwrap();
        let allowed = allowed_cpus();
        let before = Reading::take(&cores, &allowed);
        let work = cores.first().runtime().spawn(async {
            let started = Instant::now();
            while started.elapsed() < WORK {
                std::hint::spin_loop();
            }
            // The runtime publishes its metrics before it resumes a task that has yielded.
            tokio::task::yield_now().await;
        });
        work.await.unwrap();
        let after = Reading::take(&cores, &allowed);
        let sample = after.since(&before, 1);
        assert_eq!(sample.utilization.len(), 1);
        let busy = (after.at - before.at).mul_f64(sample.utilization[0]);
        assert!(busy >= WORK.mul_f64(0.99), "{sample:?}");
        let cpus = sample.cpus.unwrap();
        assert!(cpus.count >= 1 && cpus.available > 0.0, "{sample:?}");
        cores.end();
    }
}
