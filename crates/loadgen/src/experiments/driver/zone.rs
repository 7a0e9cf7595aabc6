//! Zone faults on the local ECS: the choice of the zone, the commands, and the wait for a database failover.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::local_ecs::{POLL_INTERVAL, words};
use super::{ActionEffect, ActionError, Driver};
use crate::experiments::analysis::sample::{ClusterSample, Node};
use crate::experiments::scenario::action::ZoneFault;

/// The duration of a database failover: the lower end of the range that RDS documents for Multi-AZ instances.
const FAILOVER_SECONDS: &str = "60";

/// The timeout for a failover to complete.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

const ZONES: [&str; 3] = ["a", "b", "c"];

impl Driver {
    /// Injects `fault` into a zone that has a node and a frontend. If `hits_primary`, that is the primary database's
    /// zone; otherwise another zone is preferred.
    pub(super) async fn fail_zone(
        &self,
        fault: ZoneFault,
        hits_primary: bool,
        sample: &ClusterSample,
    ) -> Result<ActionEffect, ActionError> {
        let frontends = self.command(&words(&["frontend-zones"])).await?;
        let primary = match self.command(&words(&["primary-zone"])).await {
            Ok(zone) => zone,
            Err(error) if hits_primary => return Err(error),
            // The database may be outside the local ECS.
            Err(_) => String::new(),
        };
        let zone = choose(sample, &frontends, primary.trim(), hits_primary)
            .map_err(ActionError::Unsupported)?;
        let (mut commands, mut undo) = commands(fault, zone);
        if hits_primary {
            commands.insert(0, words(&["begin-failover", FAILOVER_SECONDS]));
            // Undo commands run in reverse order. `zone-up` also rebuilds the standby.
            undo = vec![words(&["zone-up", zone]), words(&["heal"])];
        }
        self.undo.lock().extend(undo);
        for command in commands {
            self.command(&command).await?;
        }
        let nodes: Vec<&Node> = sample
            .up()
            .filter(|node| node.zone.ends_with(zone))
            .collect();
        Ok(ActionEffect {
            lost_members: nodes.iter().map(|node| node.name.clone()).collect(),
            is_replaced: fault == ZoneFault::Lose,
            zone: nodes.first().map(|node| node.zone.clone()),
            ..ActionEffect::default()
        })
    }

    /// Waits until the database has a primary again.
    pub(super) async fn await_failover(&self) -> Result<ActionEffect, ActionError> {
        let completed = async {
            while self.command(&words(&["is-failing-over"])).await? != "no" {
                sleep(POLL_INTERVAL).await;
            }
            Ok(ActionEffect::default())
        };
        timeout(FAILOVER_TIMEOUT, completed)
            .await
            .unwrap_or_else(|_| {
                Err(ActionError::Failed(format!(
                    "the database failover did not complete within {FAILOVER_TIMEOUT:?}"
                )))
            })
    }
}

/// Chooses the target zone, identified by the last letter of its name. `frontends` lists the letters of the zones that
/// have a frontend.
///
/// Unless `hits_primary` is set, it avoids the primary's zone and then the Raft leader's, so that runs are comparable.
fn choose(
    sample: &ClusterSample,
    frontends: &str,
    primary: &str,
    hits_primary: bool,
) -> Result<&'static str, String> {
    if sample
        .up()
        .all(|node| sample.up().all(|other| other.zone == node.zone))
    {
        return Err("all nodes are in one zone".into());
    }
    let leaders = sample.leaders();
    let is_leader = |node: &Node| leaders.iter().any(|(name, _)| *name == node.name);
    let nodes = |zone: &'static str| sample.up().filter(move |node| node.zone.ends_with(zone));
    let candidates = ZONES.into_iter().filter(|zone| {
        let has_frontend = frontends.split_whitespace().any(|letter| letter == *zone);
        has_frontend && nodes(zone).next().is_some() && (!hits_primary || *zone == primary)
    });
    let chosen =
        candidates.max_by_key(|zone| (*zone != primary, !nodes(zone).any(is_leader), *zone));
    chosen.ok_or_else(|| {
        let subject = if hits_primary {
            "the primary's zone does not have"
        } else {
            "no zone has"
        };
        format!("{subject} both a node and a frontend; run one of each in every zone")
    })
}

/// The commands that inject `fault`, and those that undo it.
fn commands(fault: ZoneFault, zone: &str) -> (Vec<Vec<String>>, Vec<Vec<String>>) {
    let others = ZONES.into_iter().filter(|other| *other != zone);
    let outbound = others.clone().map(|other| words(&["cut", zone, other]));
    let inbound = others.map(|other| words(&["cut", other, zone]));
    let heal = vec![words(&["heal"])];
    match fault {
        ZoneFault::Lose => (
            vec![words(&["zone-down", zone])],
            vec![words(&["zone-up", zone])],
        ),
        ZoneFault::Cut => (outbound.chain(inbound).collect(), heal),
        ZoneFault::Mute => (outbound.collect(), heal),
        ZoneFault::Isolate => (vec![words(&["isolate", zone])], heal),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::super::Kind;
    use super::*;
    use crate::experiments::analysis::sample::NodeMetrics;
    use crate::experiments::analysis::sample::tests::sample;
    use crate::experiments::scenario::action::Action;

    /// A cluster with one node in each zone. The node in zone c is the leader.
    fn cluster() -> ClusterSample {
        let mut cluster = sample(&[1, 1, 1]);
        for (node, zone) in cluster.nodes.iter_mut().zip(ZONES) {
            node.zone = format!("local-1{zone}");
        }
        cluster.nodes[2].figures = Some(NodeMetrics {
            leads_in: Some(1),
            ..NodeMetrics::default()
        });
        cluster
    }

    #[test]
    fn the_chosen_zone_has_a_frontend() {
        for (frontends, hits_primary, expected) in [
            ("a b c", false, Some("b")),
            ("a c", false, Some("c")),
            ("a", false, Some("a")),
            ("", false, None),
            ("a b c", true, Some("a")),
            ("b c", true, None),
        ] {
            let chosen = choose(&cluster(), frontends, "a", hits_primary);
            assert_eq!(chosen.ok(), expected, "{frontends} {hits_primary}");
        }
    }

    /// A mock local ECS that records all commands other than queries.
    async fn serve(listener: &UnixListener, log: &mut Vec<String>) -> io::Result<()> {
        loop {
            let mut stream = BufReader::new(listener.accept().await?.0);
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            let command = serde_json::from_str::<Vec<String>>(&line)?.join(" ");
            let output = match command.as_str() {
                "frontend-zones" => "a b c",
                "primary-zone" => "a",
                "is-failing-over" => "no",
                _ => {
                    log.push(command);
                    ""
                }
            };
            let response = json!({"code": 0, "said": output}).to_string();
            stream.write_all(response.as_bytes()).await?;
        }
    }

    #[tokio::test]
    async fn each_fault_is_injected_and_undone() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("control.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let driver = Driver::new(Kind::LocalEcs(socket));
        for (action, expected) in [
            ("lose-zone", "zone-down b, zone-up b"),
            ("cut-zone", "cut b a, cut b c, cut a b, cut c b, heal"),
            ("mute-zone", "cut b a, cut b c, heal"),
            ("isolate-zone", "isolate b, heal"),
            (
                "isolate-primary-zone",
                "begin-failover 60, isolate a, heal, zone-up a",
            ),
            ("await-failover", ""),
        ] {
            let action: Action = action.parse().unwrap();
            let mut log = Vec::new();
            let work = async {
                driver.act(action, &cluster()).await.unwrap();
                driver.end().await.unwrap();
            };
            tokio::select! {
                result = serve(&listener, &mut log) => panic!("{result:?}"),
                () = work => {}
            }
            assert_eq!(log.join(", "), expected, "{action}");
        }
    }
}
