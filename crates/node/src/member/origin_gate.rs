//! Performs the logins and peer requests of [`gcache_core::membership::origin_gate`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{ActiveMember, MemberContext};
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::origin_gate::{Failure, OriginGate, Step, Verdict, Witness};
use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::connections::allowed;
use gcache_core::topology::model::member::{MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_postgres::{Administration, Finding, Timelines};
use gcache_rpc::control::check_groups;
use gcache_rpc::control::probe::{LOGIN_TIMEOUT, logs_in};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::{jittered, race};
use gcache_runtime::task::boxed;

/// Maximum interval between attempts; jitter shortens it by up to half.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// How many groups an attempt checks. That detects a wrong role without delaying the start.
const MAX_CHECKED_GROUPS: usize = 4;

/// A check that takes longer, as on a locked table, counts as passed.
const GROUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How many members are asked, and the delay before the next one is asked in parallel.
const MAX_ASKED_PEERS: usize = 5;
const STAGGER: Duration = Duration::from_millis(100);

/// Publishes the gate's verdicts, and returns once the last one is final. Cancel-safe.
pub(super) async fn run(timelines: &Timelines, shared: &MemberContext, member: &ActiveMember) {
    let Some(origin) = &shared.origin else {
        return;
    };
    let (mut states, node) = (member.raft.state(), member.ident.node);
    let mut gate = OriginGate::new();
    let mut step = Step::Attempt;
    loop {
        let state = Arc::clone(&states.borrow());
        step = match step {
            Step::Attempt => {
                timelines.released().await;
                let has_share = |state: &Arc<State>| allowed(state, node, false) != Some(0);
                let Ok(state) = states.wait_for(has_share).await.map(|it| Arc::clone(&it)) else {
                    return;
                };
                let outcome = attempt(&**origin, &state, &gate).await;
                gate.on_attempt(outcome, &Arc::clone(&states.borrow()))
            }
            Step::Retry => {
                let round = state.identity().round;
                let adoption = states.wait_for(|it| it.identity().round != round);
                drop(timeout(jittered(RETRY_INTERVAL), adoption).await);
                Step::Attempt
            }
            Step::AskPeers(failure) => {
                let witness = boxed(find_witness(shared, &state, &failure)).await;
                if witness.is_some() {
                    // An error from the circuit breaker could predate the peer's login.
                    origin.network_restored();
                }
                gate.on_peers(witness)
            }
            Step::Finish => return,
        };
        publish(shared, gate.verdict());
    }
}

fn publish(shared: &MemberContext, verdict: &Verdict) {
    if *verdict == Verdict::Pending || *shared.origin_gate.borrow() == *verdict {
        return;
    }
    match (shared.origin_gate.send_replace(verdict.clone()), verdict) {
        (_, Verdict::Closed(reason)) => {
            let obstacle = Obstacle::new(Kind::Refused, reason.clone());
            shared.obstacles.record(obstacle);
        }
        (Verdict::Closed(_), _) => {
            tracing::info!("this node may take partitions again");
            shared.obstacles.clear();
        }
        _ => {}
    }
}

async fn attempt(
    origin: &dyn Administration,
    state: &State,
    gate: &OriginGate,
) -> Result<(), Failure> {
    let login = match timeout(LOGIN_TIMEOUT, origin.connect()).await {
        Ok(result) => result.map_err(|error| error.message),
        Err(_) => Err(format!("no connection within {LOGIN_TIMEOUT:?}")),
    };
    login.map_err(|cause| Failure {
        group: None,
        cause: format!("{}: {cause}", origin.describe()),
    })?;
    let mut groups: Vec<_> = state.cache_groups().collect();
    groups.retain(|group| !gate.is_excused(&group.name));
    for group in groups.into_iter().take(MAX_CHECKED_GROUPS) {
        let checked = timeout(GROUP_TIMEOUT, origin.check(group)).await;
        if let Ok(Ok(mut errors)) = checked.map(Finding::from_check)
            && let Some(error) = errors.pop()
        {
            return Err(Failure {
                group: Some(group.name.to_string()),
                cause: error.text,
            });
        }
    }
    Ok(())
}

/// Returns a running member that can do what has failed on this node.
async fn find_witness(shared: &MemberContext, state: &State, failure: &Failure) -> Option<Witness> {
    let is_peer = |member: &&MemberRecord| {
        member.id != shared.me.get() && member.status != MemberStatus::Down
    };
    let mut peers: Vec<&MemberRecord> = state.members().filter(is_peer).collect();
    fastrand::shuffle(&mut peers);
    peers.sort_by_key(|peer| peer.status != MemberStatus::Up);
    peers.truncate(MAX_ASKED_PEERS);
    let mut requests = Vec::new();
    for peer in peers {
        let witness = Witness {
            node: peer.id,
            incarnation: peer.incarnation,
            name: peer.name.to_string(),
        };
        requests.push(ask(shared.target_for(peer), state, failure, witness));
    }
    race(requests, STAGGER, std::convert::identity).await.ok()
}

async fn ask(
    target: Target,
    state: &State,
    failure: &Failure,
    peer: Witness,
) -> Result<Witness, ()> {
    let succeeds = match &failure.group {
        None => logs_in(target).await == Some(true),
        Some(group) => loads(&target, state, group).await,
    };
    succeeds.then_some(peer).ok_or(())
}

async fn loads(target: &Target, state: &State, name: &str) -> bool {
    let Some(group) = state.cache_groups().find(|group| *group.name == *name) else {
        return false;
    };
    let command = Command::SetGroups(SetGroups {
        expected: 0,
        upserts: vec![(Arc::clone(&group.name), group.definition.clone())],
        removed: Vec::new(),
        at_unix_ms: 0,
        note: String::new(),
    });
    let reply = check_groups(target, command.encode(), LOGIN_TIMEOUT).await;
    let checked = reply.ok().and_then(|mut reply| reply.groups.pop());
    checked.is_some_and(|it| it.unchecked.is_empty() && !it.findings.iter().any(|it| it.is_error))
}
