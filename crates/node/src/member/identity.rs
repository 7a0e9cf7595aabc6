//! Reports this node's findings about the database to the cluster and, on the leader, adopts an agreed identity.
//!
//! The rules are in [`gcache_core::ownership::identity`].

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::proposer::submit_report;
use super::{ActiveMember, MemberContext, pause};
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::ownership::identity::adoption;
use gcache_core::topology::commands::{AdoptIdentity, Audited, Command, IdentityCommand};
use gcache_core::topology::model::audit_log::{MAX_WHAT_BYTES, shortened};
use gcache_core::topology::state::State;
use gcache_postgres::Timelines;
use gcache_runtime::clock::unix_ms;

/// How long this node may take to apply a command that the leader has committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Proposes each command until it is in the replicated state. Returns when the Raft thread exits.
pub(super) async fn run(timelines: &Timelines, shared: &MemberContext, member: &ActiveMember) {
    let (mut states, mut roles) = (member.raft.state(), member.raft.standing());
    let mut observed = timelines.subscribe();
    let (mut round, mut adopted_at) = (None, None);
    loop {
        observed.mark_unchanged();
        let (state, leads) = (states.borrow_and_update().clone(), member.leadership());
        if round
            .replace(state.identity().round)
            .is_some_and(|it| it != state.identity().round)
        {
            adopted_at = Some(shared.clock.now());
        }
        let since_ms = adopted_at.map_or(u64::MAX, |at| shared.clock.now().since(at));
        let remaining = Duration::from_millis(adoption::RETURN_MS.saturating_sub(since_ms));
        let is_active = leads != KnownLeader::Nobody;
        // Do not delegate when nodes share an origin, or while the leader may be on another server.
        if shared.origin.is_some() {
            let is_agreed = adoption::votes(&state).iter().all(|(_, it)| it.is_none());
            timelines
                .delegate_shutdown_checks(is_active && is_agreed && leads == KnownLeader::Another);
        }
        if is_active
            && let Some((command, reset)) = next_command(timelines, member, &state, since_ms)
        {
            if commit(shared, member, &command).await {
                reset.inspect(|number| timelines.confirm_reset(*number));
                let _elapsed = timeout(APPLY_TIMEOUT, states.changed()).await;
            } else {
                pause().await;
            }
            continue;
        }
        let new_role = async {
            let changed = roles.wait_for(|status| KnownLeader::from(status.role) != leads);
            changed.await.is_ok()
        };
        let is_running = tokio::select! {
            changed = states.changed() => changed.is_ok(),
            is_running = new_role => is_running,
            _ = observed.changed() => true,
            () = sleep(remaining), if !remaining.is_zero() => true,
        };
        if !is_running {
            return;
        }
    }
}

/// The next command, and the number that confirms its reset. `since_ms` is the time since the last adoption.
fn next_command(
    timelines: &Timelines,
    member: &ActiveMember,
    state: &State,
    since_ms: u64,
) -> Option<(Command, Option<u64>)> {
    let me = state.member(member.ident.node);
    if let Some(me) = me.filter(|me| me.incarnation == member.ident.incarnation) {
        if let Some((report, reset)) = timelines.identity_report(state, me) {
            return Some((Command::Identity(IdentityCommand::Report(report)), reset));
        }
        if timelines.has_unreported_shutdown() {
            let (reporter, known) = (me.id, state.identity().shutdowns);
            let command = IdentityCommand::Shutdown { reporter, known };
            return Some((Command::Identity(command), None));
        }
    }
    if member.leadership() != KnownLeader::Itself {
        return None;
    }
    let adoption = adoption::decide(state, unix_ms())?;
    (!adoption::is_premature(state, &adoption, since_ms)).then(|| (audited(state, adoption), None))
}

/// Adds an audit record to an adoption that resets the groups.
fn audited(state: &State, adoption: AdoptIdentity) -> Command {
    let reporter = state.member(adoption.reporter);
    let Some(reporter) = reporter.filter(|_| adoption.resets_groups) else {
        return Command::Identity(IdentityCommand::Adopt(adoption));
    };
    let what = adoption.describe(state.identity());
    tracing::warn!(change = what, "the nodes agree on a new database");
    Command::Audited(Audited {
        who: reporter.name.clone(),
        what: shortened(&what, MAX_WHAT_BYTES).into(),
        at_unix_ms: adoption.at_unix_ms,
        command: Some(Box::new(Command::Identity(IdentityCommand::Adopt(
            adoption,
        )))),
    })
}

/// Makes one attempt, and returns whether the command is known to be committed.
async fn commit(shared: &MemberContext, member: &ActiveMember, command: &Command) -> bool {
    let result = submit_report(shared, member, command).await;
    result.unwrap_or_else(|refusal| {
        tracing::debug!(why = %refusal.why, "database identity report rejected");
        false
    })
}
