//! Waits for a load, then responds with its result or a stale entry, or makes the frontend retry on another node.

use tokio::time::{Instant, timeout_at};

use super::{Caller, Load, ReadPath};
use crate::request::responses::{self, Provenance, refusal};
use gcache_core::cache::{CompletedLoad, Fallback, Kind};
use gcache_core::topology::model::member::MemberStatus;
use gcache_rpc::pipeline::replica_read;
use gcache_rpc::proto::{Call, Detail, Role, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::trace::Span;
use gcache_types::ids::Epoch;

impl ReadPath {
    pub(super) async fn await_load(
        &self,
        call: &Call,
        caller: Caller,
        load: Load,
        deadline: Instant,
        span: &mut Span,
    ) -> ResponseItem {
        let (collapsed, started_at) = (!load.is_leader, Instant::now());
        let completed = timeout_at(deadline, load.wait.completed()).await.ok();
        if collapsed {
            self.context().metrics.record_wait(started_at.elapsed());
            // The load belongs to the trace of the call that started it. Other waiters link to its span.
            if let Some(load) = completed
                .as_ref()
                .and_then(|completed| completed.outcome.trace)
            {
                span.link(load);
            }
        }
        let now = self.context().clock.now();
        let via = if load.fallback.is_some() {
            Via::Expired
        } else {
            Via::Miss
        };
        let mut provenance = Provenance {
            collapsed,
            is_behind: load.is_behind,
            ..Provenance::new(via, load.detail)
        };
        let is_error =
            |completed: &CompletedLoad| matches!(completed.outcome.entry.kind(), Kind::Error(_));
        let is_unfenced = |completed: &CompletedLoad| {
            completed.fallback == Fallback::Replica && !is_error(completed)
        };
        let is_withheld =
            |completed: &CompletedLoad| is_unfenced(completed) && !load.allows_unfenced;
        let has_failed = completed
            .as_ref()
            .is_none_or(|completed| is_error(completed) || is_withheld(completed));
        if has_failed && let Some(entry) = load.fallback.filter(|entry| entry.serves_on_error(now))
        {
            provenance.via = Via::StaleIfError;
            return self.serve(call, entry, provenance, now);
        }
        let Some(completed) = completed else {
            let message = "the load did not finish before the deadline";
            return refusal(call.id, Status::Deadline, message);
        };
        if is_withheld(&completed) {
            return refusal(call.id, Status::OriginUnavailable, replica_read::REFUSED);
        }
        if completed.fallback == Fallback::Unverified
            && caller == Caller::Frontend
            && (load.allows_unfenced || self.shared.loader.is_on_other_database())
            && self.has_substitute(call.role())
        {
            // The frontend skips a node that has no topology, and tries the next one.
            return responses::not_owner(call.id, Epoch(0));
        }
        let is_unfenced = is_unfenced(&completed);
        note_source(&completed, &mut provenance);
        let mut item = self.serve(call, completed.outcome.entry, provenance, now);
        if is_unfenced && matches!(item.answer.status(), Status::Ok | Status::Absent) {
            replica_read::mark(&mut item.answer);
        }
        item
    }

    /// Whether a frontend that calls this node in `role` has another node to try.
    fn has_substitute(&self, role: Role) -> bool {
        let tried = match role {
            Role::Owner => 1,
            Role::Standby => 2,
            Role::LastResort => return false,
        };
        let view = self.view();
        let members = view.members().iter();
        members
            .filter(|member| member.status == MemberStatus::Up)
            .count()
            > tried
    }
}

fn note_source(completed: &CompletedLoad, provenance: &mut Provenance) {
    if completed.is_revalidated {
        // The database has not run the statement, which is what clients count and frontends weigh.
        (provenance.via, provenance.collapsed) = (Via::Hit, false);
        return;
    }
    provenance.stored = completed.outcome.stored;
    if completed.outcome.peeked && provenance.detail == Detail::None {
        provenance.detail = Detail::Peek;
    }
}
