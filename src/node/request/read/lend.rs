//! Lends the value of a key to a frontend that is asked for it all the time.
//!
//! [`crate::ownership::loans`] has the rules, and why the order matters: the loan is noted, then the view is looked at, and
//! then the call begins, which looks the value up.

use std::sync::Arc;

use super::ReadPath;
use crate::cache::Role;
use crate::hash::KeyHash;
use crate::ids::GroupId;
use crate::node::request::lending::Borrower;
use crate::ownership::loans::term_ms;
use crate::rpc::proto::{Call, Detail, Status, Via};
use crate::rpc::wire::AnswerItem;
use crate::topology::view::{Role as ViewRole, View};

impl ReadPath {
    /// Notes the loan that a call asks for, if this node may make it. To be called before the call begins, by the same
    /// `view`. Returns for how many milliseconds the answer is to be [`lent`]; 0: not at all.
    #[inline]
    pub(in crate::node) fn lends(
        &self,
        call: &Call,
        key: &[u8],
        view: &Arc<View>,
        to: &Borrower,
    ) -> u32 {
        match call.borrow_ms {
            0 => 0,
            _ => self.note_loan(call, key, view, to),
        }
    }

    fn note_loan(&self, call: &Call, key: &[u8], view: &Arc<View>, to: &Borrower) -> u32 {
        let parts = self.parts();
        let hash = KeyHash::of(GroupId(call.group), key);
        let standing = view.standing(parts.me.get(), hash.partition());
        let asked_ms = parts.lending.max_ms().min(call.borrow_ms.into());
        let (lease, now) = (parts.held.state(), parts.clock.now());
        let duty = lease.duty(Role::Owner, &standing.route, now);
        let term_ms = term_ms(asked_ms, duty, lease, now);
        if standing.role != ViewRole::Owner || term_ms == 0 {
            return 0;
        }
        let is_noted = parts.lending.note(hash, to, term_ms, now);
        // Whoever applies a newer view recalls what is noted by then.
        let is_latest = Arc::ptr_eq(view, &parts.view());
        match is_noted && is_latest {
            true => u32::try_from(term_ms).unwrap_or(u32::MAX),
            false => 0,
        }
    }
}

/// Says in an answer that it is lent for so long, if it is one from the cache: never for longer than it is fresh.
pub(in crate::node) fn lent(item: &mut AnswerItem, term_ms: u32) {
    let answer = &mut item.answer;
    let is_value = matches!(answer.status(), Status::Ok | Status::Absent);
    if is_value && (answer.via(), answer.detail()) == (Via::Hit, Detail::None) {
        let left_ms = answer.ttl_ms.clamp(0, term_ms.into());
        answer.lent_ms = u32::try_from(left_ms).unwrap_or_default();
    }
}
