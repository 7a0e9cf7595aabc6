//! The ECS driver, which performs actions with the operator's AWS CLI.

use tokio::process::Command;

use super::{Driver, ON_DEMAND, Undone};
use crate::loadgen::experiments::analysis::sight::{Look, Node};
use crate::loadgen::experiments::scenario::action::Action;

impl Driver {
    /// Returns the commands that perform `action` on `cluster`, using the service names of the stacks in `ecs/`.
    pub(super) fn on_ecs(
        &self,
        cluster: &str,
        action: Action,
        targets: &[&Node],
        look: &Look,
    ) -> Result<Vec<Vec<String>>, Undone> {
        let service = |name: &str, more: &[&str]| {
            let begin = ["update-service", "--cluster", cluster, "--service", name];
            let words = begin.iter().chain(more);
            words.map(ToString::to_string).collect::<Vec<_>>()
        };
        match action {
            Action::Nodes(count) => {
                let want = |count: u32| {
                    let spot = count.saturating_sub(ON_DEMAND).to_string();
                    service("spot-nodes", &["--desired-count", &spot])
                };
                let now = look.up().count();
                let mut before = self.before.lock();
                if !before.contains_key("nodes") && now != ON_DEMAND as usize {
                    let reason = format!(
                        "scaling must start from {ON_DEMAND} nodes, but the cluster has {now}"
                    );
                    return Err(Undone::Cannot(reason));
                }
                before.entry("nodes").or_insert_with(|| want(ON_DEMAND));
                Ok(vec![want(count)])
            }
            Action::Frontends(_) => {
                let reason = "the ecs driver cannot scale frontends; use `./justw experiment`";
                Err(Undone::Cannot(reason.into()))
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
                Err(Undone::Cannot(reason))
            }
        }
    }
}

/// Runs `aws ecs` with these arguments.
pub(super) async fn run(words: &[String]) -> Result<(), String> {
    let mut command = Command::new("aws");
    command.arg("ecs").args(words).kill_on_drop(true);
    // Keep Ctrl-C from reaching the child, which may be undoing a fault.
    command.process_group(0);
    let output = command.output().await;
    let output = output.map_err(|error| format!("failed to run aws: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}
