//! Membership lifecycle: runs successive memberships, each with its own Raft instance, until the process stops or the
//! Raft log fails. The decisions are in [`gcache_core::membership`].

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::collect::collect;
use super::degraded::{DegradedOutcome, run_degraded};
use super::enter::submit_command;
use super::leave::leave_on_request;
use super::open_log::LogOpener;
use super::protect::protect;
use super::raft_link::{RaftLink, listings, names, publish_views, reporter, watch_addresses};
use super::raft_metrics::{measure, observe};
use super::renew::renew;
use super::seeds::{discover_peers, report_to_seeds};
use super::standalone::record_peers;
use super::superseded::{check_superseded, quarantine_log};
use super::upgrade::finalize_stored_state;
use super::{ActiveMember, MemberContext, pause, share, timelines, to_reason};
use crate::leader::Leader;
use crate::leader::step_down::step_down;
use gcache_core::membership::Reason;
use gcache_core::membership::announce::{AnnounceStep, Announcer};
use gcache_core::membership::obsolete_log::ObsoleteReason;
use gcache_core::membership::obstacle::Obstacle;
use gcache_core::membership::termination::{EndAction, EndReason, after};
use gcache_core::topology::commands::Joiner;
use gcache_core::topology::leader::Settings;
use gcache_raft::directory::Directory;
use gcache_raft::driver::{Driver, Settings as DriverSettings};
use gcache_raft::latch::Root;
use gcache_raft::rocks::RocksDisk;
use gcache_raft::thread::{self, DriverStatus};
use gcache_raft::transport::address_book::Address;
use gcache_raft::transport::{self, Full, Transport};
use gcache_runtime::clock::Clock;
use gcache_runtime::identity::protection::Agent;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;

/// How long the Raft thread may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time after which a member that is not `up` reports a problem. It covers an election and a commit.
const UP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Lifecycle {
    pub(crate) shared: Arc<MemberContext>,
    pub(crate) path: PathBuf,
    pub(crate) clock: Clock,
    pub(crate) settings: DriverSettings,
    pub(crate) voters: usize,
    pub(crate) is_warm: bool,
    /// Whether the node transfers leadership before it stops.
    pub(crate) transfers_leadership: bool,
    /// The ECS agent for task protection; `None` outside ECS.
    pub(crate) agent: Option<Agent>,
    pub(crate) registry: Registry,
    pub(crate) shutdown: Shutdown,
}

impl Lifecycle {
    /// Runs until shutdown, or until the control plane fails. A failure is reported but not fatal, because the node can
    /// still serve its cached values.
    pub(crate) async fn run(self, listener: TcpListener) {
        let listener = listener.into_std().map_err(to_reason);
        loop {
            let result = match &listener {
                Ok(listener) => boxed(self.run_memberships(listener)).await,
                Err(reason) => Err(reason.clone()),
            };
            let Err(reason) = result else {
                break;
            };
            tracing::error!(error = %reason, "control plane ended");
            *self.shared.ended.lock() = Some(reason);
            let outcome = match after(self.shared.active_member()) {
                EndAction::ServesOn(active_member) => {
                    // Probe the node's own directory, since nodes that share the root may probe concurrently.
                    let directory = Directory::new(&self.path, &self.shared.joiner.name);
                    let path =
                        directory.map_or_else(|_| self.path.clone(), |directory| directory.path());
                    run_degraded(&self.shared, &active_member, &path).await
                }
                EndAction::Stops => {
                    self.shutdown.begin();
                    DegradedOutcome::Stop
                }
            };
            if outcome == DegradedOutcome::Stop {
                break;
            }
        }
        // A node that has left the ring keeps running until shutdown.
        self.shutdown.begun().await;
    }

    async fn run_memberships(&self, listener: &std::net::TcpListener) -> Result<(), Reason> {
        let root = Root::open(&self.path).map_err(to_reason)?;
        let directory = Directory::new(&self.path, &self.shared.joiner.name).map_err(to_reason)?;
        let root = self.shared.root.get_or_init(|| root);
        let opener = LogOpener {
            shared: &self.shared,
            root,
            directory: &directory,
            settings: &self.settings,
        };
        loop {
            let Some(driver) = opener.open().await? else {
                return Ok(());
            };
            // After a Raft log failure, the old membership stays visible until this point.
            if self.shared.active_member().is_some() {
                self.shared.clear_membership();
                *self.shared.ended.lock() = None;
            }
            // The Raft port stays bound from one membership to the next.
            let raft_listener = listener.try_clone().and_then(TcpListener::from_std);
            match self
                .run_membership(driver, raft_listener.map_err(to_reason)?)
                .await?
            {
                EndReason::Stopped => return Ok(()),
                EndReason::Failed(reason) => return Err(reason),
                EndReason::Sealed(cause) => {
                    self.shared.obstacles.record((&cause).into());
                    quarantine_log(root, &directory, cause)?;
                }
            }
        }
    }

    /// Runs one membership until it ends. On return, the Raft log is closed and unlocked.
    async fn run_membership(
        &self,
        driver: Driver<RocksDisk>,
        listener: TcpListener,
    ) -> Result<EndReason, Reason> {
        let shared = &self.shared;
        // If other nodes keep running, the transport must stop after the Raft thread, which sends until it exits.
        let network = if self.transfers_leadership {
            self.shutdown.apart()
        } else {
            self.shutdown.child()
        };
        let tasks = self.shutdown.child();
        let (member, leader, transport) = self.start_raft(driver, listener, &network)?;
        let (ident, raft) = (&member.ident, &member.raft);
        tracing::info!(node = %ident.node, cluster = %ident.cluster, "running as a cluster member");
        shared.me.set(ident.node);
        shared.renewer.begin(ident.node, ident.incarnation);
        *shared.active_member.write() = Some(Arc::clone(&member));
        observe(&self.registry, &member);
        let addresses = watch_addresses(raft.clone(), transport.clone(), tasks.clone());
        tasks.spawn_critical("peer address watcher", addresses);
        let publishing = publish_views(
            raft.clone(),
            ident.clone(),
            Arc::clone(shared),
            tasks.clone(),
        );
        tasks.spawn_critical("cluster state watcher", publishing);
        tasks.spawn_critical("leader", leader.run(tasks.clone()));
        let enforcing = share::enforce(Arc::clone(shared), Arc::clone(&member), tasks.clone());
        tasks.spawn_critical("origin connection share manager", enforcing);
        self.report_timelines(&member, &tasks);
        let finalizing =
            finalize_stored_state(Arc::clone(shared), Arc::clone(&member), tasks.clone());
        tasks.spawn(finalizing);
        let collecting = collect(Arc::clone(shared), Arc::clone(&member), tasks.clone());
        tasks.spawn_critical("node directory cleanup", collecting);
        let recording = record_peers(self.path.clone(), Arc::clone(&member), tasks.clone());
        tasks.spawn(recording);
        if let Some(agent) = self.agent.clone() {
            let registry = self.registry.clone();
            let protecting = protect(agent, Arc::clone(&member), registry, tasks.clone());
            tasks.spawn_critical("ECS task protection", protecting);
        }
        if let Ok(dir) = Directory::new(&self.path, &shared.joiner.name) {
            tasks.spawn(measure(self.registry.clone(), dir.path(), tasks.clone()));
        }
        let mut end = raft.end();
        let ended = tokio::select! {
            () = self.shutdown.begun() => EndReason::Stopped,
            true = renew(Arc::clone(shared), Arc::clone(&member)) => {
                EndReason::Sealed(ObsoleteReason::Removed(ident.node))
            }
            end = async { end.wait_for(Option::is_some).await.map(|end| end.clone()) } => {
                let end = end.ok().flatten();
                EndReason::Failed(end.map_or("the raft thread exited".into(), |end| end.to_string()))
            }
            cause = self.announce(&member, &transport) => cause.into(),
            () = boxed(report_to_seeds(shared, &member, &transport)) => EndReason::Stopped,
            () = boxed(leave_on_request(&self.shared, &member)) => EndReason::Stopped,
        };
        match ended {
            EndReason::Failed(_) => {}
            EndReason::Stopped if self.transfers_leadership => step_down(ident.node, raft).await,
            EndReason::Stopped => {}
            EndReason::Sealed(_) => shared.clear_membership(),
        }
        raft.stop(STOP_TIMEOUT).await;
        tasks.finish(STOP_TIMEOUT).await;
        network.finish(STOP_TIMEOUT).await;
        Ok(ended)
    }

    fn report_timelines(&self, active_member: &Arc<ActiveMember>, tasks: &Shutdown) {
        if let Some(tracker) = self.shared.timelines.clone() {
            let (shared, active_member) = (Arc::clone(&self.shared), Arc::clone(active_member));
            let reporting = timelines::run(tracker, shared, active_member, tasks.clone());
            tasks.spawn_critical("database timeline reporter", reporting);
        }
    }

    /// Starts the Raft thread and its transport.
    fn start_raft(
        &self,
        driver: Driver<RocksDisk>,
        listener: TcpListener,
        network: &Shutdown,
    ) -> Result<(Arc<ActiveMember>, Leader, Transport), Reason> {
        let ident = driver.ident().clone();
        let link = Arc::new(OnceLock::new());
        let sender = RaftLink::new(Arc::clone(&link));
        let raft = thread::start(driver, &self.registry, sender).map_err(to_reason)?;
        let joiner = &self.shared.joiner;
        let inbox = raft.inbox();
        let parts = transport::Parts {
            cluster: ident.cluster,
            node: ident.node,
            from: Caller {
                address: listener.local_addr().map_err(to_reason)?.ip(),
                ..self.shared.from.clone()
            },
            gate: self.shared.gate.clone(),
            listener,
            address: Some(Address {
                host: joiner.host.to_string(),
                port: joiner.raft_port,
            }),
            inbox: Arc::new(move |envelope| {
                if inbox.offer(envelope) {
                    Ok(())
                } else {
                    Err(Full)
                }
            }),
            report: reporter(raft.inbox()),
            shutdown: network.clone(),
        };
        let transport = Transport::start(parts, &self.registry);
        transport.set_addresses(listings(&raft.state().borrow()));
        transport.set_names(names(&raft.state().borrow()));
        let _first = link.set(transport.clone());
        let discovery = self.shared.discovery.clone();
        let settings = Settings::new(self.voters, self.is_warm);
        let (leader, handle) =
            Leader::new(ident.node, raft.clone(), self.clock, settings, discovery);
        let active_member = Arc::new(ActiveMember {
            ident,
            raft,
            leader: handle,
            logged_refusals: Mutex::default(),
        });
        Ok((active_member, leader, transport))
    }

    /// Announces this node's restart and addresses. Returns only if its membership turns out to be obsolete.
    async fn announce(
        &self,
        active_member: &ActiveMember,
        transport: &Transport,
    ) -> ObsoleteReason {
        let ident = &active_member.ident;
        let joiner = Joiner {
            incarnation: ident.incarnation,
            ..self.shared.joiner.clone()
        };
        // The nonce in `joiner` is ignored: the member keeps the nonce of its directory.
        let mut announcer = Announcer::new(ident.node, joiner);
        let started_at = Instant::now();
        // A reason from before the join must not hide why the member is not up.
        let mut outdated = self.shared.obstacles.latest();
        loop {
            let state = active_member.raft.state().borrow().clone();
            let refusal = match announcer.next(&state, active_member.leadership()) {
                AnnounceStep::LookForPeers => {
                    discover_peers(&self.shared, active_member, transport).await;
                    None
                }
                AnnounceStep::AskFate => {
                    if let Some(cause) = check_superseded(&self.shared, ident).await {
                        return cause;
                    }
                    None
                }
                AnnounceStep::CommitHere => {
                    let command = announcer.command(&state);
                    active_member.admit(&command, ident.node).await.err()
                }
                AnnounceStep::AskOthers => {
                    let targets = self.shared.seeds_and_members(&state);
                    let command = announcer.command(&state);
                    let response =
                        submit_command(&self.shared, ident.cluster, &command, targets).await;
                    response.err()
                }
                AnnounceStep::Pause => {
                    pause_until_leader_change(active_member).await;
                    None
                }
                AnnounceStep::Wait(ms) => {
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                    None
                }
            };
            if let Some(obstacle) = refusal {
                announcer.refused();
                outdated = None;
                self.shared.obstacles.record(obstacle);
            } else if started_at.elapsed() >= UP_TIMEOUT {
                self.report_not_up(active_member, transport, outdated.as_ref());
            }
        }
    }

    /// Reports that this member is not `up` yet, unless a reason other than `outdated` is already recorded.
    fn report_not_up(
        &self,
        active_member: &ActiveMember,
        transport: &Transport,
        outdated: Option<&Reason>,
    ) {
        let (shared, joiner) = (&self.shared, &self.shared.joiner);
        let latest = shared.obstacles.latest();
        let is_explained = latest.is_some() && latest.as_ref() != outdated;
        if !*shared.has_been_up.borrow() && !is_explained {
            let endpoint = Address {
                host: joiner.host.to_string(),
                port: joiner.raft_port,
            };
            let leader = active_member.raft.standing().borrow().role.leader;
            let obstacle = match leader.and_then(|leader| transport.address_of(leader)) {
                Some(address) => Obstacle::of_unreachable_leader(&address.to_string()),
                None => Obstacle::of_silent_log(&endpoint.to_string(), leader.is_some()),
            };
            shared.obstacles.record(obstacle);
        }
    }
}

/// Waits for a jittered retry interval, or until the leader changes.
async fn pause_until_leader_change(active_member: &ActiveMember) {
    let mut status = active_member.raft.standing();
    let leader = status.borrow_and_update().role.leader;
    let has_changed = |status: &DriverStatus| status.role.leader != leader;
    tokio::select! {
        () = pause() => {}
        _ = status.wait_for(has_changed) => {}
    }
}
