//! The local ECS driver, which sends `just ecs-local` commands over the control socket.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::{Driver, ON_DEMAND_NODES};
use crate::experiments::analysis::sample::Node;
use crate::experiments::scenario::action::Action;

/// Host cores per task vCPU when node sizes are compared.
const CORES_PER_VCPU: f64 = 0.05;

/// Services whose tasks an experiment replaces.
const SERVICES: [&str; 3] = ["nodes", "spot-nodes", "frontends"];

/// Interval between checks of whether a service is steady.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);

#[derive(Deserialize)]
struct Response {
    code: i32,
    #[serde(rename = "said")]
    output: String,
}

pub(super) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

impl Driver {
    /// Cores that a node may use per vCPU of its size while its throughput is measured; `None` before a `size` action.
    pub(crate) fn cores_per_vcpu(&self) -> Option<f64> {
        self.original_settings
            .lock()
            .contains_key("size")
            .then_some(CORES_PER_VCPU)
    }

    /// Scales the CPU limits of the running nodes down uniformly, so that all fit on the host. `None` restores them.
    pub(crate) async fn cap_nodes(&self, cores_per_vcpu: Option<f64>) -> Result<(), String> {
        let restore = words(&["cap-nodes"]);
        if let Some(cores) = cores_per_vcpu {
            self.original_settings.lock().insert("cap", restore);
            return self
                .execute(&words(&["cap-nodes", &cores.to_string()]))
                .await;
        }
        if self.original_settings.lock().contains_key("cap") {
            self.execute(&restore).await?;
            self.original_settings.lock().remove("cap");
        }
        Ok(())
    }

    /// Returns the commands that perform `action`, and records how to undo them.
    pub(super) fn on_local_ecs(&self, action: Action, targets: &[&Node]) -> Vec<Vec<String>> {
        let first = targets.first().map_or("", |node| node.name.as_str());
        let record_original = |setting, command| {
            self.original_settings
                .lock()
                .entry(setting)
                .or_insert(command);
        };
        let undo = |command: &[&str]| self.undo.lock().push(words(command));
        match action {
            Action::Nodes(count) => {
                record_original("nodes", words(&["want-as-before", "spot-nodes"]));
                let spot = count.saturating_sub(ON_DEMAND_NODES).to_string();
                vec![words(&["want", "spot-nodes", &spot])]
            }
            Action::Frontends(count) => {
                record_original("frontends", words(&["want-as-before", "frontends"]));
                vec![words(&["want", "frontends", &count.to_string()])]
            }
            Action::Size(cpu, memory) => {
                let (cpu, memory) = (format!("Cpu={cpu}"), format!("Memory={memory}"));
                record_original("size", words(&["reset", "nodes"]));
                record_original("spot size", words(&["reset", "spot-nodes"]));
                let set = |service| words(&["set", service, &cpu, &memory]);
                vec![set("nodes"), set("spot-nodes")]
            }
            Action::KillFollower | Action::KillLeader => vec![words(&["kill-task", first])],
            Action::FreezeLeader => {
                undo(&["thaw", first]);
                vec![words(&["freeze", first])]
            }
            Action::Spot => {
                let names = targets.iter().map(|node| node.name.as_str());
                names.map(|name| words(&["interrupt", name])).collect()
            }
            Action::Roll => vec![words(&["roll", "nodes"])],
            // `Driver::act` handles these.
            Action::Restore
            | Action::LoseZone
            | Action::CutZone
            | Action::MuteZone
            | Action::IsolateZone
            | Action::PrimaryZone(_)
            | Action::AwaitFailover => Vec::new(),
        }
    }
}

/// Sends a command to the local ECS at `socket` and returns its output.
pub(super) async fn send_command(socket: &Path, args: &[String]) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", socket.display());
    let mut stream = UnixStream::connect(socket).await.map_err(failed)?;
    let text = serde_json::to_string(args).expect("strings serialize to JSON") + "\n";
    stream.write_all(text.as_bytes()).await.map_err(failed)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.map_err(failed)?;
    let response: Response =
        serde_json::from_slice(&response).map_err(|error| error.to_string())?;
    match response.code {
        0 => Ok(response.output),
        _ => Err(response.output),
    }
}

/// Waits until every service has finished replacing tasks.
pub(super) async fn wait_steady(socket: &Path) -> Result<(), String> {
    for service in SERVICES {
        while send_command(socket, &words(&["is-steady", service])).await? != "yes" {
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
