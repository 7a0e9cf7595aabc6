//! Measures the CPU time per key of a system's processes, from the kernel's per-process CPU clocks.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::ensure;
use nix::time::ClockId;
use nix::unistd::Pid;
use tokio::time::Instant;

use super::results::Sample;
use crate::servers::cores;
use crate::testkit::proc;

/// The processes whose CPU time is measured. Children count with their parent.
#[derive(Clone)]
pub(super) struct Processes {
    /// Neighbors with the same name are reported as one.
    pub(super) servers: Vec<(&'static str, u32)>,
}

/// A running measurement.
pub(super) struct Meter<'a> {
    processes: &'a Processes,
    client: u32,
    began: Instant,
    machine: Duration,
    /// By process, so that a child that exits in between does not subtract its time from the others'.
    clocks: HashMap<u32, Duration>,
}

fn cpu_clock(process: u32) -> Option<Duration> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(process.cast_signed())).ok()?;
    Some(clock.now().ok()?.into())
}

fn with_children(process: u32) -> impl Iterator<Item = u32> {
    std::iter::once(process).chain(proc::children(process))
}

impl<'a> Meter<'a> {
    pub(super) fn start(processes: &'a Processes, client: u32) -> Self {
        let parents = processes.servers.iter().map(|(_, id)| *id);
        let all = parents.flat_map(with_children);
        let clocks = all.chain([client]);
        Self {
            processes,
            client,
            machine: proc::machine_used(),
            clocks: clocks.filter_map(|id| Some((id, cpu_clock(id)?))).collect(),
            began: Instant::now(),
        }
    }

    fn used_us(&self, process: u32) -> f64 {
        let before = self.clocks.get(&process).copied().unwrap_or_default();
        let now = cpu_clock(process).unwrap_or_default();
        now.saturating_sub(before).as_secs_f64() * 1e6
    }

    /// Ends the measurement, during which `keys` were read.
    pub(super) fn finish(self, keys: u64, p99_us: f64) -> anyhow::Result<Sample> {
        let elapsed = self.began.elapsed();
        ensure!(keys > 0, "no key was read in {elapsed:?}");
        let keys = keys as f64;
        let per_key = |parent| {
            with_children(parent)
                .map(|id| self.used_us(id))
                .sum::<f64>()
                / keys
        };
        let kinds = self.processes.servers.chunk_by(|a, b| a.0 == b.0);
        let kinds = kinds.map(|kind| (kind[0].0, kind.iter().map(|it| per_key(it.1)).sum()));
        let mut sample = Sample {
            keys_per_second: keys / elapsed.as_secs_f64(),
            p99_us,
            processes_cpu_us: kinds.collect(),
            client_cpu_us: self.used_us(self.client) / keys,
            ..Sample::default()
        };
        let machine = proc::machine_used().saturating_sub(self.machine);
        let own_us = sample.servers_cpu_us() + sample.client_cpu_us;
        let other = (machine.as_secs_f64() - own_us * keys / 1e6).max(0.0);
        sample.other_cpu_percent = 100.0 * other / elapsed.as_secs_f64() / cores() as f64;
        Ok(sample)
    }
}
