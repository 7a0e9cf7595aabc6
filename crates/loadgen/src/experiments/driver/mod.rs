//! Drivers inject faults and scale a cluster: through the local ECS, the AWS CLI, signals, or prompts to the operator.
//!
//! A driver records how to undo its actions, and undoes them on request or when the experiment ends for any reason. The
//! submodules translate actions into each driver's commands.

mod aws;
mod local_ecs;
mod processes;
mod zone;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write as _, stderr};
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use self::processes::Processes;
use crate::experiments::analysis::sample::{ClusterSample, Node};
use crate::experiments::scenario::action::Action;
use gcache_runtime::telemetry::complain;

/// The timeout of one command, which allows for a database failover.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for services to stabilize after cleanup, which may replace every node.
const STEADY_TIMEOUT: Duration = Duration::from_secs(600);

/// The prefix of a prompt that tells the operator to perform an action. `just experiment` also parses it.
const DO_PROMPT: &str = "please do now";

/// The prefix of a prompt that tells the operator to undo an action. See [`DO_PROMPT`].
const UNDO_PROMPT: &str = "please undo now";

const REQUIRES_LOCAL_ECS: &str = "requires --driver local and a local ECS (./justw ecs-local up)";

/// The number of on-demand nodes in the stacks of `ecs/`.
const ON_DEMAND_NODES: u32 = 3;

/// The mechanism that performs actions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The local ECS that listens at this socket.
    LocalEcs(PathBuf),
    /// Signals to node processes on this host.
    Processes,
    /// The AWS CLI, acting on the named ECS cluster.
    Ecs(String),
    /// Prompts to the operator.
    Manual,
}

/// Performs actions on a cluster and undoes them.
#[derive(Debug)]
pub struct Driver {
    kind: Kind,
    /// Commands that undo the injected faults, in order of injection.
    undo: Mutex<Vec<Vec<String>>>,
    /// Commands that restore the original task counts and sizes, by setting.
    original_settings: Mutex<BTreeMap<&'static str, Vec<String>>>,
    processes: Processes,
}

/// The effect of a successful action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActionEffect {
    /// Members that are expected to leave or go down.
    pub(crate) lost_members: Vec<String>,
    /// Whether they are replaced automatically.
    pub is_replaced: bool,
    /// Whether the replacements are the same members, restarted.
    pub(crate) restarts_in_place: bool,
    /// Whether the operator performs the action, at an unknown time.
    pub(crate) is_manual: bool,
    /// The zone in which a zone fault was injected.
    pub zone: Option<String>,
}

/// The reason that an action was not performed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionError {
    /// The driver or cluster does not support the action, so it is skipped.
    Unsupported(String),
    /// The action failed.
    Failed(String),
}

impl Driver {
    /// Creates a driver with nothing to undo.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            undo: Mutex::default(),
            original_settings: Mutex::default(),
            processes: Processes::default(),
        }
    }

    /// Whether the operator performs actions manually, so their timing is unknown.
    pub(crate) fn is_manual(&self) -> bool {
        self.kind == Kind::Manual
    }

    /// Performs an action on targets chosen from `sample`.
    pub async fn act(
        &self,
        action: Action,
        sample: &ClusterSample,
    ) -> Result<ActionEffect, ActionError> {
        let hits_primary = matches!(action, Action::PrimaryZone(_));
        match (action.zone_fault(), action, &self.kind) {
            (Some(fault), _, Kind::LocalEcs(_)) => {
                self.fail_zone(fault, hits_primary, sample).await
            }
            (_, Action::AwaitFailover, Kind::LocalEcs(_)) => self.await_failover().await,
            (_, Action::IsolateZone | Action::PrimaryZone(_) | Action::AwaitFailover, _) => Err(
                ActionError::Unsupported(format!("{action} {REQUIRES_LOCAL_ECS}")),
            ),
            _ => self.perform(action, sample).await,
        }
    }

    /// Sends a command to the local ECS and returns its output.
    pub async fn command(&self, args: &[String]) -> Result<String, ActionError> {
        let text = args.join(" ");
        let Kind::LocalEcs(socket) = &self.kind else {
            return Err(ActionError::Unsupported(format!(
                "{text} {REQUIRES_LOCAL_ECS}"
            )));
        };
        let response = timeout(COMMAND_TIMEOUT, local_ecs::send_command(socket, args)).await;
        let response =
            response.unwrap_or_else(|_| Err(format!("timed out after {COMMAND_TIMEOUT:?}")));
        response.map_err(|reason| ActionError::Failed(format!("{text}: {reason}")))
    }

    async fn perform(
        &self,
        action: Action,
        sample: &ClusterSample,
    ) -> Result<ActionEffect, ActionError> {
        if action == Action::Restore && self.undo.lock().is_empty() {
            return Err(ActionError::Unsupported("no injected fault to undo".into()));
        }
        let (lost_members, is_replaced) = targets(action, sample);
        if action.is_for_nodes() && lost_members.is_empty() {
            return Err(ActionError::Unsupported(format!(
                "no target node for {action}"
            )));
        }
        let is_zone_fault = action.zone_fault().is_some();
        if is_zone_fault && lost_members.len() == sample.up().count() {
            return Err(ActionError::Unsupported("all nodes are in one zone".into()));
        }
        let commands = match &self.kind {
            _ if action == Action::Restore => {
                self.restore().await.map_err(ActionError::Failed)?;
                Vec::new()
            }
            Kind::LocalEcs(_) => self.on_local_ecs(action, &lost_members),
            Kind::Processes => self.on_processes(action, &lost_members, sample)?,
            Kind::Ecs(cluster) => self.on_ecs(cluster, action, &lost_members, sample)?,
            Kind::Manual => {
                let names: Vec<&str> = lost_members.iter().map(|node| node.name.as_str()).collect();
                let description = if names.is_empty() {
                    action.to_string()
                } else {
                    format!("{action}: {}", names.join(", "))
                };
                match action {
                    Action::Nodes(count) => self.record_node_count(count, sample),
                    _ if !is_replaced => self
                        .undo
                        .lock()
                        .push(vec![UNDO_PROMPT.into(), description.clone()]),
                    _ => {}
                }
                note(&format!("{DO_PROMPT}: {description}"));
                Vec::new()
            }
        };
        for command in commands {
            self.execute(&command).await.map_err(ActionError::Failed)?;
        }
        // Local processes have no scheduler that would replace them in another zone.
        let stays_lost = self.kind == Kind::Processes && action == Action::LoseZone;
        Ok(ActionEffect {
            lost_members: lost_members.iter().map(|node| node.name.clone()).collect(),
            is_replaced: is_replaced && !stays_lost,
            restarts_in_place: self.kind == Kind::Processes,
            is_manual: self.kind == Kind::Manual,
            zone: lost_members
                .first()
                .filter(|_| is_zone_fault)
                .map(|node| node.zone.clone()),
        })
    }

    /// Records the original node count for the operator to restore, unless `count` already restores it.
    fn record_node_count(&self, count: u32, sample: &ClusterSample) {
        let first = format!("nodes {}", sample.up().count());
        let mut originals = self.original_settings.lock();
        let original = originals
            .entry("nodes")
            .or_insert_with(|| vec![DO_PROMPT.into(), first]);
        if original[1] == format!("nodes {count}") {
            originals.remove("nodes");
        }
    }

    /// Undoes all actions, including changes of task counts and sizes. A repeated call runs the remaining steps.
    ///
    /// # Errors
    /// An undo command failed. The other commands were still run.
    pub async fn end(&self) -> Result<(), String> {
        let restored = self.restore().await;
        let mut failures: Vec<String> = restored.err().into_iter().collect();
        let originals = self.original_settings.lock().clone();
        for (setting, command) in originals {
            match self.execute(&command).await {
                Ok(()) => drop(self.original_settings.lock().remove(setting)),
                Err(failure) => failures.push(format!("{}: {failure}", command.join(" "))),
            }
        }
        failures.extend(self.processes.wait_for_restarts().await.err());
        if failures.is_empty() {
            Ok(())
        } else {
            Err(failures.join("; "))
        }
    }

    /// Undoes the injected faults in reverse order.
    async fn restore(&self) -> Result<(), String> {
        let mut failures = Vec::new();
        loop {
            // For cancellation safety, pop the command only after it has run.
            let last = self.undo.lock().last().cloned();
            let Some(command) = last else {
                break;
            };
            if let Err(failure) = self.execute(&command).await {
                failures.push(format!("{}: {failure}", command.join(" ")));
            }
            self.undo.lock().pop();
        }
        if failures.is_empty() {
            Ok(())
        } else {
            Err(format!(
                "failed to undo injected faults: {}",
                failures.join("; ")
            ))
        }
    }

    /// Executes one command, with a timeout.
    async fn execute(&self, args: &[String]) -> Result<(), String> {
        let result = async {
            match &self.kind {
                Kind::LocalEcs(socket) => local_ecs::send_command(socket, args).await.map(drop),
                Kind::Processes => self.processes.execute(args),
                Kind::Ecs(_) => aws::run(args).await,
                Kind::Manual => {
                    note(&args.join(": "));
                    Ok(())
                }
            }
        };
        let result = timeout(COMMAND_TIMEOUT, result).await;
        result.unwrap_or_else(|_| {
            Err(format!(
                "driver command timed out after {COMMAND_TIMEOUT:?}"
            ))
        })
    }

    /// Waits until the services of a local ECS are steady. Returns immediately for other drivers.
    pub(crate) async fn wait_steady(&self) -> Result<(), String> {
        let Kind::LocalEcs(socket) = &self.kind else {
            return Ok(());
        };
        let result = timeout(STEADY_TIMEOUT, local_ecs::wait_steady(socket)).await;
        result.unwrap_or_else(|_| {
            Err(format!(
                "tasks are still being replaced after {STEADY_TIMEOUT:?}"
            ))
        })
    }
}

/// Returns the target nodes of an action, and whether they will be replaced.
fn targets(action: Action, sample: &ClusterSample) -> (Vec<&Node>, bool) {
    let leaders = sample.leaders();
    let is_leader = |node: &&Node| leaders.iter().any(|(name, _)| *name == node.name);
    let followers: Vec<&Node> = sample.up().filter(|node| !is_leader(node)).collect();
    let zone_nodes = || {
        // Choose deterministically, so that runs are comparable.
        let zone = followers.iter().map(|node| &node.zone).max();
        let in_zone = sample.up().filter(|node| Some(&node.zone) == zone);
        in_zone.collect::<Vec<_>>()
    };
    match action {
        Action::KillFollower => (followers.last().copied().into_iter().collect(), true),
        Action::KillLeader => (sample.up().filter(is_leader).take(1).collect(), true),
        Action::FreezeLeader => (sample.up().filter(is_leader).take(1).collect(), false),
        Action::LoseZone => (zone_nodes(), true),
        Action::CutZone | Action::MuteZone => (zone_nodes(), false),
        Action::Roll | Action::Size(..) => (sample.up().collect(), true),
        Action::Spot => (followers.into_iter().rev().take(2).collect(), true),
        Action::Nodes(_) | Action::Frontends(_) | Action::Restore => (Vec::new(), true),
        // `Driver::act` handles these.
        Action::IsolateZone | Action::PrimaryZone(_) | Action::AwaitFailover => (Vec::new(), false),
    }
}

/// Prints a progress message.
pub(crate) fn note(text: &str) {
    // Clear the load's unterminated progress line.
    if stderr().is_terminal() {
        let _ignored = stderr().write_all(b"\r\x1b[K");
    }
    complain(text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::analysis::sample::NodeMetrics;
    use crate::experiments::analysis::sample::tests::sample;

    #[test]
    fn actions_select_their_targets_by_leadership() {
        let mut cluster = sample(&[1, 1, 1, 1]);
        for (node, zone) in cluster.nodes.iter_mut().zip(["a", "b", "c", "a"]) {
            node.zone = zone.into();
        }
        cluster.nodes[1].figures = Some(NodeMetrics {
            leads_in: Some(3),
            ..NodeMetrics::default()
        });
        let names = |action| -> Vec<&str> {
            let (nodes, _) = targets(action, &cluster);
            nodes.iter().map(|node| node.name.as_str()).collect()
        };
        assert_eq!(names(Action::KillLeader), ["n2"]);
        assert_eq!(names(Action::KillFollower), ["n4"]);
        assert_eq!(names(Action::CutZone), ["n3"]);
        assert_eq!(names(Action::Spot), ["n4", "n3"]);
        assert_eq!(names(Action::Roll).len(), 4);
        assert!(names(Action::Nodes(12)).is_empty());
    }

    #[tokio::test]
    async fn actions_unsupported_on_ecs_are_skipped_and_reported() {
        let driver = Driver::new(Kind::Ecs("gcache-test".into()));
        for action in [
            Action::CutZone,
            Action::KillFollower,
            Action::Nodes(4),
            Action::Restore,
        ] {
            let result = driver.act(action, &sample(&[1, 1])).await;
            assert!(
                matches!(result, Err(ActionError::Unsupported(_))),
                "{result:?}"
            );
        }
        assert_eq!(driver.end().await, Ok(()));
    }
}
