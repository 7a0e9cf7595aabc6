//! Commits members' commands through this node's Raft instance, redirects callers to the leader, and converts members
//! to their wire format.

use std::time::Duration;

use tonic::Status;

use super::ActiveMember;
use gcache_core::membership::admitting::{Admission, admit};
use gcache_core::membership::obstacle::Obstacle;
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::refusal::Refusal;
use gcache_core::topology::commands::{Change, Command, Resume};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_raft::event::Outcome;
use gcache_rpc::control::to_wire;
use gcache_rpc::control_proto::enter_reply::Outcome as Reply;
use gcache_rpc::control_proto::{Entered, Member, Redirect};
use gcache_rpc::pipeline::Target;
use gcache_types::ids::NodeId;

/// How long a command may take to be committed before its outcome is unknown.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum rejections stored for deduplication, so that a node's retries are logged only once.
const MAX_LOGGED_REFUSALS: usize = 64;

impl ActiveMember {
    /// On the leader, commits a member's command, such as a join, resume or leave. If cancelled, the outcome is
    /// unknown.
    ///
    /// # Errors
    /// The command was rejected and has no effect.
    pub(crate) async fn admit(&self, command: &Command, node: NodeId) -> Result<Reply, Obstacle> {
        let is_leader = self.leadership() == KnownLeader::Itself;
        let state = self.raft.state().borrow().clone();
        let command = &match admit(&state, command, is_leader) {
            Admission::Known => return Ok(self.entered(node)),
            Admission::Refused(refusal) => return Err(self.refuse(command, &refusal)),
            Admission::Propose(command) => command,
        };
        let outcome = self.raft.propose(command, REQUEST_TIMEOUT).await;
        let reply = self.reply(outcome, node);
        reply.map_err(|refusal| self.refuse(command, &refusal))
    }

    /// As [`admit`](Self::admit), for a command about the database.
    pub(crate) async fn commit_report(
        &self,
        command: &Command,
        node: NodeId,
    ) -> Result<Reply, Obstacle> {
        let obstacle = |refusal: Refusal| Obstacle::new((&refusal).into(), refusal.to_string());
        if self.leadership() == KnownLeader::Itself {
            // Retries of an invalid command must not grow the Raft log.
            let mut state = State::clone(&self.raft.state().borrow());
            state.apply(command).map_err(obstacle)?;
        }
        let outcome = self.raft.propose(command, REQUEST_TIMEOUT).await;
        self.reply(outcome, node).map_err(obstacle)
    }

    fn reply(&self, outcome: Outcome, node: NodeId) -> Result<Reply, Refusal> {
        Ok(match outcome {
            Outcome::Applied { result, .. } => match result? {
                Change::Joined(node) => self.entered(node),
                _ => self.entered(node),
            },
            Outcome::NotLeader(leader) => Reply::Redirect(self.redirect(leader)),
            Outcome::Refused(reason) => Reply::Unknown(reason.into()),
            Outcome::Unknown | Outcome::Done | Outcome::Readable(_) => Reply::Unknown(format!(
                "the membership change was not confirmed: it timed out after {REQUEST_TIMEOUT:?}, or the leader changed"
            )),
        })
    }

    /// Converts a rejection to an obstacle. A rejected join or resume is logged once per node and reason.
    fn refuse(&self, command: &Command, refusal: &Refusal) -> Obstacle {
        let reason = refusal.to_string();
        let obstacle = Obstacle::new(refusal.into(), reason.clone());
        let (name, host) = match command {
            Command::Join(node) | Command::Resume(Resume { node, .. }) => (&node.name, &node.host),
            _ => return obstacle,
        };
        let refusal = (name.to_string(), reason.clone());
        let mut refused = self.logged_refusals.lock();
        if !refused.contains(&refusal) {
            tracing::warn!(%name, %host, why = reason, "rejected a join or resume request");
            if refused.len() == MAX_LOGGED_REFUSALS {
                refused.pop_front();
            }
            refused.push_back(refusal);
        }
        obstacle
    }

    /// Waits until this node's state includes all acknowledged commands (a linearizable read). Returns a redirect if
    /// this node is not the leader. Cancel-safe.
    ///
    /// # Errors
    /// The read is refused, or no quorum confirms it within [`REQUEST_TIMEOUT`].
    pub(crate) async fn confirm(&self) -> Result<Option<Redirect>, Status> {
        match self.raft.read(REQUEST_TIMEOUT).await {
            Outcome::Readable(_) => Ok(None),
            Outcome::NotLeader(leader) => Ok(Some(self.redirect(leader))),
            Outcome::Refused(reason) => Err(Status::unavailable(reason)),
            Outcome::Unknown | Outcome::Done | Outcome::Applied { .. } => Err(Status::unavailable(
                format!("no quorum within {REQUEST_TIMEOUT:?}"),
            )),
        }
    }

    pub(crate) fn redirect(&self, leader: Option<NodeId>) -> Redirect {
        let state = self.raft.state().borrow().clone();
        redirect(leader.and_then(|leader| state.member(leader)))
    }

    fn entered(&self, node: NodeId) -> Reply {
        let state = self.raft.state().borrow().clone();
        Reply::Entered(Entered {
            cluster: to_wire(self.ident.cluster.0),
            node: node.0,
            members: members(&state),
        })
    }
}

/// The redirect to `leader`; empty if no leader is known.
pub(crate) fn redirect(leader: Option<&MemberRecord>) -> Redirect {
    let leader = leader.map(|leader| {
        let unspecified = std::net::Ipv4Addr::UNSPECIFIED;
        Target::new(&*leader.host, leader.grpc_port, unspecified).to_string()
    });
    Redirect {
        leader: leader.unwrap_or_default(),
    }
}

/// The members in their wire format.
pub(crate) fn members(state: &State) -> Vec<Member> {
    let member = |record: &MemberRecord| Member {
        id: record.id.0,
        name: record.name.to_string(),
        status: record.status.to_string(),
        role: state.quorum().role_of(record.id).into(),
        host: record.host.to_string(),
        raft_port: record.raft_port.into(),
        grpc_port: record.grpc_port.into(),
        incarnation: record.incarnation.0,
        zone: record.zone.to_string(),
    };
    state.members().map(member).collect()
}
