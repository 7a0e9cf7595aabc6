//! Reads the CPU time and memory of processes and of the machine from Linux's `/proc`.

use std::time::Duration;

/// The unit of CPU time in `/proc`. USER_HZ is 100 on every platform where this runs.
const TICK_MS: u64 = 10;

/// The CPU time that a process has used so far, or `None` if it has exited.
pub(crate) fn used(process: u32) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name, in parentheses, may contain any character, so parse only what follows it.
    let (_, rest) = text.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    Some(Duration::from_millis((number(11)? + number(12)?) * TICK_MS))
}

/// The CPU time of a single-threaded process and its children, including those that have exited.
pub(crate) fn used_by_family(process: u32) -> Duration {
    let read = |process: u32, file| {
        std::fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default()
    };
    // The scheduler counts nanoseconds, whereas `stat` would round each process to a tick.
    let running = std::iter::once(process).chain(children(process));
    let running = running.filter_map(|process| {
        read(process, "schedstat")
            .split(' ')
            .next()?
            .parse::<u64>()
            .ok()
    });
    let stat = read(process, "stat");
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let exited: u64 = fields
        .skip(13)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum();
    Duration::from_nanos(running.sum()) + Duration::from_millis(exited * TICK_MS)
}

/// The running children of the process's main thread.
pub(crate) fn children(of: u32) -> Vec<u32> {
    let list = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children"));
    let list = list.unwrap_or_default();
    list.split_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect()
}

/// The CPU time that the whole machine has used so far, including steal time in a virtual machine.
pub(crate) fn machine_used() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let first = stat.lines().next().unwrap_or_default();
    let ticks = first.split_whitespace().skip(1).take(8).enumerate();
    // All fields but the fourth and the fifth, which are idle and iowait.
    let busy = ticks.filter(|(at, _)| ![3, 4].contains(at));
    let busy: u64 = busy
        .filter_map(|(_, ticks)| ticks.parse::<u64>().ok())
        .sum();
    Duration::from_millis(busy * TICK_MS)
}

/// The resident memory of a process, or `None` if it has exited.
pub(crate) fn resident_bytes(process: u32) -> Option<u64> {
    status_bytes(process, "VmRSS:")
}

/// The peak resident memory of a process, or `None` if it has exited.
///
/// It can decrease: Linux reports at least the current size, but does not record it before reclaiming pages.
pub(crate) fn peak_bytes(process: u32) -> Option<u64> {
    status_bytes(process, "VmHWM:")
}

fn status_bytes(process: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}
