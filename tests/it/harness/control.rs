//! Nodes that form one Raft cluster on their own, and are started, stopped and inspected individually.
//!
//! By default, all share one data directory. No frontend is started: the control plane is observed through its own
//! service, `/readyz`, `/metrics` and the process log.

use std::path::{Path, PathBuf};

use gcache_core::topology::commands::{Command, Joiner, Resume};
use gcache_core::topology::fixtures::named;
use gcache_core::topology::model::member::Zone;
use gcache_rpc::control;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_rpc::control_proto::{EnterRequest, Member, StatusReply};
use gcache_runtime::net::DEFAULT_CLUSTER;
use gcache_types::ids::Incarnation;

use crate::harness::metrics;
use crate::testkit::address::{ADMIN, GRPC, RAFT};
use crate::testkit::builder::Builder;
use crate::testkit::cluster::{RPC_TIMEOUT, VOTERS};
use crate::testkit::http::{get, try_ask};
use crate::testkit::process::Process;
use crate::testkit::processes::{Processes, name};
use crate::testkit::wait::until;

/// A local address on which nothing listens.
pub(crate) const NOWHERE: &str = "127.255.255.1";

/// The name of the member that exists only in the Raft log.
const ABSENT: &str = "absent";

/// A member without a process, so its state changes only through commands that the test commits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Absent {
    id: u64,
    /// The last incarnation whose commit was acknowledged.
    incarnation: u64,
    /// The leader's commit index after that.
    pub(crate) index: u64,
}

impl Builder {
    /// Starts only the nodes, and waits until they form one cluster whose state no longer changes.
    pub(crate) async fn start_control_plane(self) -> Processes {
        let mut controlled = self.build();
        controlled.run_all();
        controlled.settled().await;
        // This is the leader's last step for a new cluster. Afterwards, the state does not change on its own.
        until("the partitions are balanced", async || {
            let state = controlled.applied(0, RPC_TIMEOUT).await?;
            match state.plan_assign() {
                None => Ok(()),
                Some(_) => Err(state.epoch().to_string()),
            }
        })
        .await;
        for node in 0..controlled.nodes.len() {
            controlled.until_ready(node).await;
        }
        controlled
    }
}

impl Processes {
    /// A node's own subdirectory of its data directory.
    pub(crate) fn own_directory(&self, node: usize) -> PathBuf {
        self.data[node].join(format!("nodes/{}", name(node)))
    }

    /// Gives all nodes new addresses from their next start.
    pub(crate) fn move_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.hosts[node] = self.place.moved(node);
        }
    }

    /// Submits a command to a node's control service.
    pub(crate) async fn enter(
        &self,
        node: usize,
        cluster: &[u8],
        command: Vec<u8>,
    ) -> Result<Outcome, String> {
        let request = EnterRequest {
            cluster: cluster.to_vec().into(),
            command: command.into(),
            cluster_name: DEFAULT_CLUSTER.to_owned(),
            votes_last: false,
        };
        let answer = control::enter(&self.target(node), request, RPC_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        answer.outcome.ok_or_else(|| "no outcome".to_owned())
    }

    /// Waits until the running nodes form one stable cluster: one leader, the same state, all members up and enough
    /// voters. Returns their statuses in the order of [`Processes::running`].
    pub(crate) async fn settled(&self) -> Vec<StatusReply> {
        let running = self.running();
        let claim = format!("nodes {running:?} form one stable cluster");
        until(&claim, async || {
            let mut said = Vec::new();
            for &node in &running {
                said.push(self.status(node).await?);
            }
            match unsettled(&said, self.nodes.len()) {
                None => Ok(said),
                Some(why) => Err(format!("{why}: {said:?}")),
            }
        })
        .await
    }

    /// The index of the leader that all running nodes agree on.
    pub(crate) async fn agreed_leader(&self) -> usize {
        self.leader_among(&self.running()).await
    }

    /// The index of the leader that these nodes agree on. It is one of them.
    pub(crate) async fn leader_among(&self, nodes: &[usize]) -> usize {
        until(&format!("one of {nodes:?} is the leader"), async || {
            let mut said = Vec::new();
            for &node in nodes {
                said.push(self.status(node).await?);
            }
            let leader = said[0].leader;
            let at = said.iter().position(|status| status.node == leader);
            let is_agreed = said.iter().all(|status| {
                (status.leader, status.term) == (leader, said[0].term) && status.ended.is_empty()
            });
            match at {
                Some(at) if is_agreed && leader != 0 => Ok(nodes[at]),
                _ => Err(format!("{said:?}")),
            }
        })
        .await
    }

    /// Commits one command through the leader among these nodes, and records what was acknowledged.
    pub(crate) async fn commit_at(&self, nodes: &[usize], absent: &mut Absent) {
        let wanted = absent.incarnation + 1;
        until("a command commits", async || {
            for &node in nodes {
                match self.enter(node, &[], absent.command(wanted)).await? {
                    Outcome::Entered(entered) => {
                        absent.id = entered.node;
                        absent.incarnation = wanted;
                        absent.index = self.status(node).await?.commit;
                        return Ok(());
                    }
                    // An earlier attempt succeeded, but its response was lost.
                    Outcome::Refused(why) if why.contains("is at incarnation") => {
                        absent.incarnation = wanted;
                        return Ok(());
                    }
                    Outcome::Redirect(_) => {}
                    other => return Err(format!("{other:?}")),
                }
            }
            Err("there is no leader".to_owned())
        })
        .await;
    }

    /// Commits one command.
    pub(crate) async fn commit(&self, absent: &mut Absent) {
        self.commit_at(&self.running(), absent).await;
    }

    /// The Raft line of `/readyz?verbose`.
    pub(crate) async fn raft_line(&self, node: usize) -> String {
        let text = match try_ask(self.node_admin(node), "GET", "/readyz?verbose").await {
            Ok(answer) => answer.text(),
            Err(error) => error.to_string(),
        };
        let line = text.lines().find(|line| line.contains("raft:"));
        line.map_or_else(|| text.clone(), str::to_owned)
    }

    /// Waits until the Raft line of `/readyz?verbose` contains `words`.
    pub(crate) async fn raft_tells(&self, node: usize, words: &str) {
        until(&format!("n{} reports {words:?}", node + 1), async || {
            let told = self.raft_line(node).await;
            told.contains(words).then_some(()).ok_or(told)
        })
        .await;
    }

    /// Waits until a node's log contains `words`.
    pub(crate) async fn logs(&self, node: usize, words: &str) {
        logs(self.process(node), words).await;
    }

    /// Waits until a node is ready. After a restart that takes half a second, even if the cluster has settled.
    pub(crate) async fn until_ready(&self, node: usize) {
        until(&format!("n{} is ready", node + 1), async || {
            let answer = get(self.node_admin(node), "/readyz").await;
            (answer.status == 200).then_some(()).ok_or(answer.text())
        })
        .await;
    }

    /// Asserts that a node is ready, which means that its data plane responds.
    pub(crate) async fn assert_serving(&self, node: usize) {
        let answer = get(self.node_admin(node), "/readyz").await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let channel = tonic::transport::Channel::from_shared(format!("http://{}", self.grpc(node)));
        let channel = channel.expect("an address is a URL").connect().await;
        channel.expect("the node listens");
    }

    /// Asserts that a node is alive but not ready, so that a rollout would not stop another node.
    pub(crate) async fn assert_unready(&self, node: usize) {
        let answer = get(self.node_admin(node), "/readyz").await;
        assert_eq!(answer.status, 503, "{answer:?}");
    }

    /// A metric of one node.
    pub(crate) async fn node_metric(&self, node: usize, name: &str) -> f64 {
        metrics::sum(self.node_admin(node), name, &[]).await
    }
}

/// Asserts that no acknowledged change is lost.
pub(crate) fn assert_kept(said: &[StatusReply], absent: &Absent) {
    for status in said {
        assert!(status.commit >= absent.index, "{absent:?}, {status:#?}");
        let known = status.members.iter().find(|member| member.name == ABSENT);
        let known = known.map(|member| (member.id, member.incarnation));
        assert_eq!(known, Some((absent.id, absent.incarnation)), "{status:#?}");
    }
}

/// Waits until a process's log contains `words`.
pub(crate) async fn logs(process: &Process, words: &str) {
    until(&format!("{} logs {words:?}", process.name()), async || {
        let log = process.stderr();
        log.contains(words).then_some(()).ok_or(log)
    })
    .await;
}

/// The members that are running, or should be.
pub(crate) fn present(status: &StatusReply) -> Vec<&Member> {
    let members = status.members.iter();
    members.filter(|member| member.name != ABSENT).collect()
}

/// The reason why these statuses do not show one stable cluster of `nodes` members.
fn unsettled(said: &[StatusReply], nodes: usize) -> Option<&'static str> {
    let first = &said[0];
    let same = |status: &StatusReply| {
        (status.term, status.leader, status.epoch, status.applied)
            == (first.term, first.leader, first.epoch, first.applied)
            && status.applied == status.commit
    };
    let members = present(first);
    let voters = members.iter().filter(|member| member.role == "voter");
    let is_up = |status: &StatusReply| {
        members.iter().all(|member| member.status == "up")
            && members
                .iter()
                .filter(|member| member.id == status.node)
                .all(|member| member.incarnation == status.incarnation)
    };
    if said.iter().any(|status| status.cluster.is_empty()) {
        Some("a node has no cluster")
    } else if said
        .iter()
        .any(|status| status.cluster != first.cluster || !status.ended.is_empty())
    {
        Some("not one cluster")
    } else if first.leader == 0 || !said.iter().all(same) {
        Some("not stable")
    } else if members.len() != nodes || !said.iter().all(is_up) {
        Some("not all members are up")
    } else if voters.count() != VOTERS.min(nodes) {
        Some("not enough voters")
    } else {
        None
    }
}

impl Absent {
    /// The command that [`Processes::commit`] would commit next.
    pub(crate) fn next(&self) -> Vec<u8> {
        self.command(self.incarnation + 1)
    }

    /// The details that it sends when it joins.
    pub(crate) fn joiner() -> Joiner {
        Joiner {
            host: NOWHERE.into(),
            raft_port: RAFT,
            grpc_port: GRPC,
            admin_port: ADMIN,
            zone: Zone::new("default"),
            nonce: 7,
            cluster_name: Some("gcache".into()),
            ..named(ABSENT)
        }
    }

    /// The command that gives it this incarnation. The first one is its join.
    pub(crate) fn command(&self, incarnation: u64) -> Vec<u8> {
        let node = Joiner {
            incarnation: Incarnation(incarnation),
            ..Self::joiner()
        };
        let command = if self.id == 0 {
            Command::Join(node)
        } else {
            let id = gcache_types::ids::NodeId(self.id);
            Command::Resume(Resume { id, node })
        };
        command.encode().to_vec()
    }
}

/// Copies a directory recursively.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the test's folder is writable");
    for entry in std::fs::read_dir(from).expect("the test's folder is readable") {
        let entry = entry.expect("the test's folder is readable");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), &to).expect("the test's folder is writable");
        }
    }
}
