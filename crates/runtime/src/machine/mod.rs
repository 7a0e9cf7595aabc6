//! Operating system metrics of the process and its cgroup. Linux only; unavailable statistics are not exported.
//!
//! `cli` and `dev` register them once per process.

mod cgroup;
pub mod heap;
mod scaling;
mod workers;

use std::time::Duration;

use metrics::{Counter, Gauge};
use procfs::process::{LimitValue, Process};
use procfs::{Current, Meminfo, WithCurrentSystemInfo};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use self::cgroup::Cgroup;
use self::heap::Heap;
pub use self::workers::{rotates_workers, scale_workers};
use crate::config::CacheMemory;
use crate::metrics::{Histogram, Registry, SecondsTotal};
use crate::shutdown::Shutdown;

/// The interval of the timer that measures scheduling delay.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The same on a runtime that is busy for less than [`IDLE_UTILIZATION`] of the time.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_UTILIZATION: f64 = 0.02;

/// Registers the process and cgroup metrics, and measures timer lag on each of `runtimes` until shutdown.
pub fn watch(registry: &Registry, runtimes: &[Shutdown]) {
    register(registry);
    for runtime in runtimes {
        let timers = watch_timers(registry.clone(), runtime.clone());
        runtime.spawn_critical("timer lag monitor", timers);
    }
}

fn register(registry: &Registry) {
    let process = ProcessMetrics::register(registry);
    let cgroup = Cgroup::current();
    let cgroup_metrics = CgroupMetrics::register(registry, &cgroup);
    registry.on_scrape(move || {
        process.update();
        cgroup_metrics.update(&cgroup);
        true
    });
}

/// Records timer lag, which indicates CPU starvation that also delays responses.
async fn watch_timers(registry: Registry, shutdown: Shutdown) {
    let lag: Histogram = registry.histogram("gcache_process_late_wake_seconds", &[]);
    let (runtime, mut interval) = (Handle::current().metrics(), PROBE_INTERVAL);
    loop {
        let (due, before) = (
            Instant::now() + interval,
            runtime.worker_total_busy_duration(0),
        );
        tokio::select! {
            () = sleep_until(due) => lag.record(due.elapsed()),
            () = shutdown.begun() => return,
        }
        let busy = runtime.worker_total_busy_duration(0).saturating_sub(before);
        let is_idle = busy.div_duration_f64(interval) < IDLE_UTILIZATION;
        interval = if is_idle {
            IDLE_PROBE_INTERVAL
        } else {
            PROBE_INTERVAL
        };
    }
}

struct ProcessMetrics {
    cpu: SecondsTotal,
    resident: Gauge,
    used: Gauge,
    wasted: Gauge,
    open_files: Gauge,
    max_files: Gauge,
    started: Gauge,
}

impl ProcessMetrics {
    fn register(registry: &Registry) -> Self {
        let gauge = |name| registry.gauge(name, &[]);
        let heap = |kind| registry.gauge("gcache_process_heap_bytes", &[("kind", kind)]);
        Self {
            cpu: registry.seconds_total("process_cpu_seconds_total", &[]),
            resident: gauge("process_resident_memory_bytes"),
            used: heap("used"),
            wasted: heap("wasted"),
            open_files: gauge("process_open_fds"),
            max_files: gauge("process_max_fds"),
            started: gauge("process_start_time_seconds"),
        }
    }

    fn update(&self) {
        if let Some(heap) = Heap::read() {
            self.used.set(heap.allocated as f64);
            self.wasted.set(heap.wasted() as f64);
        }
        let Ok(process) = Process::myself() else {
            return;
        };
        let ticks = procfs::ticks_per_second().max(1);
        let seconds = |count: u64| Duration::from_millis(count * 1_000 / ticks);
        if let Ok(stat) = process.stat() {
            self.cpu.absolute(seconds(stat.utime + stat.stime));
            self.resident.set(stat.rss_bytes().get() as f64);
            if let Ok(booted) = procfs::boot_time_secs() {
                let since_boot = seconds(stat.starttime).as_secs_f64();
                self.started.set(booted as f64 + since_boot);
            }
        }
        if let Ok(count) = process.fd_count() {
            self.open_files.set(count as f64);
        }
        let limits = process.limits().map(|limits| limits.max_open_files);
        if let Ok(LimitValue::Value(max)) = limits.map(|limit| limit.soft_limit) {
            self.max_files.set(max as f64);
        }
    }
}

/// The resident memory of this process, if it can be read.
pub fn resident_bytes() -> Option<u64> {
    Some(Process::myself().ok()?.statm().ok()?.resident * procfs::page_size())
}

/// Returns the cache's memory budget under the current cgroup limit.
#[must_use]
pub fn cache_bytes(memory: CacheMemory) -> u64 {
    match memory {
        CacheMemory::Literal(size) => size.0,
        CacheMemory::Auto { .. } => memory.within(Cgroup::current().memory_limit()).0,
    }
}

/// The memory limit of the process's cgroup in bytes, if it has one.
pub fn container_memory_limit() -> Option<u64> {
    Cgroup::current().memory_limit()
}

/// Recomputes the budget at run time, because the limit may change. Returns `None` if the size is fixed or the limit is
/// unreadable, so that a read error never shrinks the cache.
#[must_use]
pub fn changed_cache_bytes(memory: CacheMemory) -> Option<u64> {
    let CacheMemory::Auto { .. } = memory else {
        return None;
    };
    let limit = Cgroup::current().memory_limit()?;
    Some(memory.within(Some(limit)).0)
}

/// The memory limit at which OOM kills occur.
fn memory_limit(cgroup: &Cgroup) -> Option<u64> {
    let host_total = || Some(Meminfo::current().ok()?.mem_total);
    cgroup.memory_limit().or_else(host_total)
}

/// The cores that the process may use.
fn cores(cgroup: &Cgroup) -> Option<f64> {
    let host_total = || Some(std::thread::available_parallelism().ok()?.get() as f64);
    cgroup.cores().or_else(host_total)
}

/// The cgroup metrics. Each is registered only if the kernel provides it at startup.
struct CgroupMetrics {
    memory: Option<[Gauge; 3]>,
    memory_limit: Option<Gauge>,
    cores: Option<Gauge>,
    throttled: Option<SecondsTotal>,
    pressure: Option<[SecondsTotal; 3]>,
    oom_kills: Option<Counter>,
}

impl CgroupMetrics {
    fn register(registry: &Registry, cgroup: &Cgroup) -> Self {
        let kind = |kind| registry.gauge("gcache_process_cgroup_memory_bytes", &[("kind", kind)]);
        let resource = |resource| {
            let labels = [("resource", resource)];
            registry.seconds_total("gcache_process_pressure_seconds_total", &labels)
        };
        let gauge = |name| registry.gauge(name, &[]);
        let memory = cgroup.memory();
        Self {
            memory: memory.map(|_| ["anon", "file", "kernel"].map(kind)),
            memory_limit: memory_limit(cgroup).map(|_| gauge("gcache_process_memory_limit_bytes")),
            cores: cores(cgroup).map(|_| gauge("gcache_process_cpu_limit_cores")),
            throttled: cgroup
                .throttled()
                .map(|_| registry.seconds_total("gcache_process_throttled_seconds_total", &[])),
            pressure: cgroup
                .pressure()
                .map(|_| ["cpu", "memory", "io"].map(resource)),
            oom_kills: cgroup
                .oom_kills()
                .map(|_| registry.counter("gcache_process_oom_kills_total", &[])),
        }
    }

    fn update(&self, cgroup: &Cgroup) {
        if let Some((gauges, memory)) = self.memory.as_ref().zip(cgroup.memory()) {
            let bytes = [memory.anon, memory.file, memory.kernel];
            for (gauge, bytes) in gauges.iter().zip(bytes) {
                gauge.set(bytes as f64);
            }
        }
        if let Some((gauge, limit)) = self.memory_limit.as_ref().zip(memory_limit(cgroup)) {
            gauge.set(limit as f64);
        }
        if let Some((gauge, cores)) = self.cores.as_ref().zip(cores(cgroup)) {
            gauge.set(cores);
        }
        if let Some((total, throttled)) = self.throttled.as_ref().zip(cgroup.throttled()) {
            total.absolute(throttled);
        }
        if let Some((totals, pressure)) = self.pressure.as_ref().zip(cgroup.pressure()) {
            for (total, stall_time) in totals.iter().zip(pressure) {
                total.absolute(stall_time);
            }
        }
        if let Some((counter, kills)) = self.oom_kills.as_ref().zip(cgroup.oom_kills()) {
            counter.absolute(kills);
        }
    }
}
