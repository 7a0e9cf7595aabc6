//! The ECS driver, which performs actions with the operator's AWS CLI.

use tokio::process::Command;

use super::{ActionError, Driver, ON_DEMAND_NODES};
use crate::experiments::analysis::sample::{ClusterSample, Node};
use crate::experiments::scenario::action::Action;

impl Driver {
    /// Returns the commands that perform `action` on `cluster`, using the service names of the stacks in `ecs/`.
    pub(super) fn on_ecs(
        &self,
        cluster: &str,
        action: Action,
        targets: &[&Node],
        sample: &ClusterSample,
    ) -> Result<Vec<Vec<String>>, ActionError> {
        let service = |name: &str, extra: &[&str]| {
            let prefix = ["update-service", "--cluster", cluster, "--service", name];
            let args = prefix.iter().chain(extra);
            args.map(ToString::to_string).collect::<Vec<_>>()
        };
        match action {
            Action::Nodes(count) => {
                let scale_to = |count: u32| {
                    let spot = count.saturating_sub(ON_DEMAND_NODES).to_string();
                    service("spot-nodes", &["--desired-count", &spot])
                };
                let current = sample.up().count();
                let mut originals = self.original_settings.lock();
                if !originals.contains_key("nodes") && current != ON_DEMAND_NODES as usize {
                    let reason = format!(
                        "scaling must start from {ON_DEMAND_NODES} nodes, but the cluster has {current}"
                    );
                    return Err(ActionError::Unsupported(reason));
                }
                originals
                    .entry("nodes")
                    .or_insert_with(|| scale_to(ON_DEMAND_NODES));
                Ok(vec![scale_to(count)])
            }
            Action::Frontends(_) => {
                let reason = "the ecs driver cannot scale frontends; use `./justw experiment`";
                Err(ActionError::Unsupported(reason.into()))
            }
            Action::Spot => {
                let stop = targets.iter().map(|node| {
                    ["stop-task", "--cluster", cluster, "--task", &node.name]
                        .map(ToString::to_string)
                        .to_vec()
                });
                Ok(stop.collect())
            }
            Action::Roll => Ok(vec![service("nodes", &["--force-new-deployment"])]),
            // ECS stops tasks gracefully and kills them only after a timeout, so it cannot simulate a crash.
            _ => {
                let reason = format!("the ECS API does not support {action}");
                Err(ActionError::Unsupported(reason))
            }
        }
    }
}

/// Runs `aws ecs` with these arguments.
pub(super) async fn run(args: &[String]) -> Result<(), String> {
    let mut command = Command::new("aws");
    command.arg("ecs").args(args).kill_on_drop(true);
    // Keep Ctrl-C from reaching the child, which may be undoing a fault.
    command.process_group(0);
    let output = command.output().await;
    let output = output.map_err(|error| format!("failed to run aws: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
