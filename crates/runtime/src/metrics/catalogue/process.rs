//! The metrics of every process.

use super::{Kind, Part, any, counter, gauge, latency, metric, one_of};

pub(super) const PART: Part = Part {
    title: "Process",
    about: "The cgroup metrics describe the container or ECS task, and are exported only if the kernel provides them.",
    metrics: &[
        gauge(
            "gcache_process_info",
            &[
                one_of("role", &["node", "frontend"]),
                any("zone", "availability zone"),
                any("version", "gcache version"),
                any("commit", "Git commit of the build"),
                one_of("capacity", &["on-demand", "spot"]),
                one_of("tls", &["off", "migrate", "required"]),
            ],
            "Process metadata in labels; always 1. `capacity` is `process.capacity`, used for cost estimates, and \
             `tls` is the effective `tls.mode`",
        ),
        gauge(
            "gcache_process_ready_info",
            &[],
            "1 if the process passes `/readyz`, and 0 otherwise",
        ),
        counter(
            "gcache_process_lost_lines_total",
            &[],
            "Log lines that could not be written",
        ),
        counter(
            "gcache_process_spans_total",
            &[one_of("outcome", &["sent", "lost"])],
            "Trace spans delivered to the collector (`sent`) or dropped (`lost`)",
        ),
        gauge(
            "gcache_admin_connections",
            &[],
            "Open connections on the admin port",
        ),
        gauge(
            "gcache_process_active_workers",
            &[],
            "Worker threads that connections are assigned to. With `process.workers = 0`, it follows the load",
        ),
        metric(
            Kind::Seconds,
            "gcache_process_worker_cpu_seconds_total",
            &[],
            "CPU time of the worker threads, which serve connections. The rest of the process does background work",
        ),
        counter(
            "gcache_process_connection_moves_total",
            &[],
            "Times that an open connection moved to another worker thread",
        ),
        latency(
            "gcache_process_late_wake_seconds",
            &[],
            "Scheduling delay of a timer that fires every 100 ms on busy threads. More than a few milliseconds \
             indicates CPU starvation",
        ),
        metric(
            Kind::Seconds,
            "process_cpu_seconds_total",
            &[],
            "Total user and system CPU time",
        ),
        gauge(
            "process_resident_memory_bytes",
            &[],
            "Resident memory size (RSS)",
        ),
        gauge(
            "gcache_process_heap_bytes",
            &[one_of("kind", &["used", "wasted"])],
            "Heap memory that is allocated (`used`) or lost to fragmentation (`wasted`)",
        ),
        gauge("process_open_fds", &[], "Open file descriptors"),
        gauge("process_max_fds", &[], "Open file descriptor limit"),
        gauge(
            "process_start_time_seconds",
            &[],
            "Start time of the process, in seconds since the Unix epoch",
        ),
        gauge(
            "gcache_process_cgroup_memory_bytes",
            &[one_of("kind", &["anon", "file", "kernel"])],
            "Memory used by the process's cgroup. `file` is page cache, which the kernel reclaims under memory \
             pressure",
        ),
        gauge(
            "gcache_process_memory_limit_bytes",
            &[],
            "Memory limit at which OOM kills occur: the cgroup limit, or the machine's total memory",
        ),
        gauge(
            "gcache_process_cpu_limit_cores",
            &[],
            "CPU cores available to the process: the cgroup quota, or all cores of the machine",
        ),
        metric(
            Kind::Seconds,
            "gcache_process_throttled_seconds_total",
            &[],
            "Time that the cgroup was throttled by its CPU quota",
        ),
        metric(
            Kind::Seconds,
            "gcache_process_pressure_seconds_total",
            &[one_of("resource", &["cpu", "memory", "io"])],
            "Pressure stall time (PSI): time that at least one task of the cgroup waited for the resource. With \
             cgroup v1, it covers the whole machine",
        ),
        counter(
            "gcache_process_oom_kills_total",
            &[],
            "OOM kills in the process's cgroup",
        ),
    ],
};
