//! The readiness checks of a node's control plane.

use super::Service;
use gcache_core::membership::origin_gate;
use gcache_core::membership::readiness::{Membership, Verdict, checks};
use gcache_runtime::admin::Readiness;

impl Service {
    /// Adds the checks of the node's membership to its readiness.
    pub(crate) fn report(&self, readiness: &mut Readiness) {
        let stage = *self.shared.stage.borrow();
        let is_isolated = self.shared.renewer.is_isolated();
        // A discovery failure does not prevent serving, so it is only a warning.
        match self.shared.discovery.heard() {
            None => {}
            Some(Ok(summary)) => readiness.check("seeds", Ok(Some(summary))),
            Some(Err(reason)) => readiness.warn("seeds", reason),
        }
        if let Some(problem) = self.shared.own_address.problem() {
            readiness.warn("address", problem);
        }
        if let Some(split) = self.shared.split() {
            readiness.warn("split", split.to_string());
        }
        if let Some(risk) = self.shared.bootstrap_risk() {
            readiness.warn("bootstrap", risk);
        }
        let is_member = self.shared.active_member().is_some();
        match &*self.shared.origin_gate.borrow() {
            origin_gate::Verdict::Closed(reason) => {
                readiness.check("database", Err(reason.clone()))
            }
            origin_gate::Verdict::Pending if is_member => {
                readiness.check("database", Err("waiting for the first login".into()));
            }
            origin_gate::Verdict::Pending | origin_gate::Verdict::Open => {}
        }
        for (name, verdict) in checks(self.membership(), stage, is_isolated) {
            match verdict {
                Verdict::Well(note) => readiness.check(name, Ok(note)),
                Verdict::Wrong(reason) => readiness.warn(name, reason),
                Verdict::Unready(reason) => readiness.check(name, Err(reason)),
            }
        }
    }

    fn membership(&self) -> Membership {
        let has_been_up = *self.shared.has_been_up.borrow();
        let ended = self.shared.ended.lock().clone();
        if let Some(reason) = ended {
            return Membership::Ended {
                why: reason,
                has_been_up,
            };
        }
        let obstacle = self.shared.obstacles.latest();
        let Some(active_member) = self.shared.active_member() else {
            return Membership::None(obstacle);
        };
        let role = active_member.raft.standing().borrow().role;
        Membership::Member {
            node: active_member.ident.node,
            cluster: active_member.ident.cluster,
            term: role.term,
            leader: role.leader,
            has_been_up,
            obstacle,
        }
    }
}
