//! Samples a system's processes with perf while it is under load.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;

use super::meter::{Processes, with_children};
use super::profile::{self, Profile};
use super::results::Sample;
use crate::process::find;
use crate::testkit::process::Bond;

/// Profiles each kind of server process while `sampling` runs. The recording is kept in `folder`.
pub(super) async fn profile(
    processes: &Processes,
    folder: &Path,
    sampling: impl Future<Output = anyhow::Result<Sample>>,
) -> anyhow::Result<Vec<Profile>> {
    let servers = processes.servers.iter();
    let ids: Vec<_> = servers
        .flat_map(|&(name, parent)| with_children(parent).map(move |id| (name, id)))
        .collect();
    let list: Vec<_> = ids.iter().map(|(_, id)| id.to_string()).collect();
    let (perf, file) = (find("perf")?, folder.join("perf.data"));
    let recorder = Command::from(Bond::Thread(Signal::SIGKILL).command(&perf))
        .args(["record", "--no-buildid", "--event=cpu-clock", "--freq=2999"])
        .args(["--pid", &list.join(","), "--output"])
        .arg(&file)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let sample = sampling.await?;
    let id = recorder.id().context("perf has exited")?;
    kill(Pid::from_raw(id.cast_signed()), Signal::SIGINT)?;
    let log = recorder.wait_with_output().await?.stderr;
    let mut script = Command::new(perf);
    script.args(["script", "--fields=pid,ip,sym", "--input"]);
    let output = script.arg(&file).output().await?;
    let lines = String::from_utf8_lossy(&output.stdout);
    let locations: Vec<_> = lines.lines().filter_map(profile::parse).collect();
    ensure!(
        locations.iter().any(|(_, it)| it.is_kernel),
        "perf recorded no kernel samples; run as root or set kernel.perf_event_paranoid to 1: {}",
        String::from_utf8_lossy(&log)
    );
    let of_kind = |&(name, cpu_us): &(&'static str, f64)| {
        let own = locations.iter().filter(|it| ids.contains(&(name, it.0)));
        let own: Vec<_> = own.map(|(_, location)| location.clone()).collect();
        Profile::new(name, cpu_us, &own)
    };
    Ok(sample.processes_cpu_us.iter().map(of_kind).collect())
}
