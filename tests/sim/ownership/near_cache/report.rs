//! A member's report of a view, which waits until no frontend can serve an entry that was lent before it.

use gcache_core::near_cache::{MAX_TERM_MS, Revocation, term_end};
use gcache_types::ids::Millis;

use crate::ownership::call::LOOK_EVERY;
use crate::ownership::slips::Slip;
use crate::ownership::world::{Happening, NearCacheUse, World};

/// A report that waits.
pub(in crate::ownership) struct Report {
    member: u64,
    start: u64,
    /// The index of the view in the log.
    index: usize,
    /// By lease stream.
    revocations: Vec<(usize, Revocation)>,
    /// The earliest time of the report, on the member's clock.
    not_before: Millis,
}

impl World {
    /// Reports a member's current view once all leases from earlier views and starts have ended.
    pub(in crate::ownership) fn report(&mut self, id: u64) {
        let revocations = self.revoke(id, None);
        let waits =
            self.near_cache_use != NearCacheUse::None && !self.has_slip(Slip::RestartDoesNotWait);
        let now = self.now();
        let member = self.members.get_mut(&id).expect("a known member");
        let clock = member.clock(now);
        let leases_end = if waits {
            term_end(clock, MAX_TERM_MS)
        } else {
            clock
        };
        let report = Report {
            member: id,
            start: member.start,
            index: member.index,
            revocations,
            not_before: *member.earlier_leases_end.get_or_insert(leases_end),
        };
        self.poll_report(report);
    }

    pub(in crate::ownership) fn poll_report(&mut self, report: Report) {
        let id = report.member;
        let member = &self.members[&id];
        // A newer view is reported instead.
        if (member.start, member.index) != (report.start, report.index) {
            return;
        }
        if self.is_paused(id)
            || member.clock(self.now()) < report.not_before
            || !self.are_revoked(&report.revocations)
        {
            return self.queue.push(LOOK_EVERY, Happening::Report(report));
        }
        self.members.get_mut(&id).expect("a known member").reports();
    }
}
