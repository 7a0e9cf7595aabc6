//! Per-key loans, which a pipeline uses if one end is of an older release. Recalls and view reports wait for stream
//! leases here too.
//!
//! Production code decides who may lend and for how long, what is recalled and what is kept. This file simulates the
//! streams between node and frontend, on which a message may be delayed and a recall may replace an earlier one.

use std::collections::BTreeMap;

use gcache::cache::{Entry, Role};
use gcache::hash::KeyHash;
use gcache::ids::Millis;
use gcache::near_cache::Revocation;
use gcache::ownership::loan_cache::{
    GrantedLoan, Key, LoanBudget, LoanCache, LoanLookup, LoanRequest, Recalls,
};
use gcache::ownership::loans::{LOAN_MAX_MS, Loan, Loans, over_at, term_ms};
use gcache::topology::view::Route;

use super::call::{Call, LOOK_EVERY};
use super::member::clock;
use super::oracle::Detail;
use super::slips::Slip;
use super::world::{FRONTENDS, Happening, Protocols, World, key_of};
use crate::queue::Micros;

/// The probability, per mille, that a recall is replaced by a later one before it is sent.
const REPLACED: u32 = 300;

/// A member's per-key loans.
#[derive(Default)]
pub(super) struct Lending {
    loans: Loans<u64>,
    /// By frontend: the numbers of the last recall sent and the last one confirmed.
    streams: BTreeMap<u64, (u64, u64)>,
    /// The time on its clock when the loans of earlier starts have expired.
    begins_at: Option<Millis>,
}

/// A frontend's loans from one start of a member.
pub(super) struct Borrower {
    start: u64,
    borrowed: LoanCache<u64>,
    recalls: Recalls,
    /// The arrival time of that member's last message. Messages arrive in order.
    heard_until: Micros,
}

/// Recalled loans, each with the number of its recall.
#[derive(Debug, Default)]
pub(super) struct Recalled {
    loans: Vec<(Loan<u64>, u64)>,
    /// By lease stream.
    revocations: Vec<(usize, Revocation)>,
    /// The earliest completion time, on the member's clock.
    until: Millis,
}

impl Recalled {
    pub(super) fn is_empty(&self) -> bool {
        self.loans.is_empty() && self.revocations.is_empty()
    }
}

/// A frontend, and a start of a member that it has a stream to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    frontend: u64,
    member: u64,
    start: u64,
}

/// A message on such a stream, or a member's poll.
pub(super) enum Said {
    Lent(Ends, usize, LoanRequest, GrantedLoan<u64>),
    Recall(Ends, u64, KeyHash),
    Returned(Ends, u64),
    /// Polls whether this start may report the view with this index.
    Report(u64, u64, usize, Recalled),
}

impl World {
    /// Serves a read from its frontend's loans. Otherwise records in the call whether it requests a loan.
    pub(super) fn answers_itself(&mut self, call: &mut Call) -> bool {
        let frontend = call.number % FRONTENDS;
        let (_, view) = &self.log[self.frontends[&frontend]];
        let owner = view.route_of(self.partition(call.key)).owner;
        let Some(owner) = owner.map(|owner| view.at(owner).id.0) else {
            return false;
        };
        let (now, bytes) = (self.frontend_clock(frontend), key_of(call.key));
        let key = Key {
            group: self.group(),
            key: &bytes,
            hash: self.hash(call.key),
        };
        let borrower = self.borrowers.entry((frontend, owner)).or_default();
        let version = match borrower.borrowed.look(&key, now) {
            LoanLookup::Borrowed(version) => *version,
            LoanLookup::Hot => {
                call.wish = Some(borrower.borrowed.ask(now));
                return false;
            }
            LoanLookup::Cold => return false,
        };
        self.seen.borrowed += 1;
        self.tell(|| {
            format!(
                "frontend {frontend}: key {} is {version}, borrowed from {owner}",
                call.key
            )
        });
        self.oracle
            .answered(call.key, version, call.began, Detail::Owner);
        true
    }

    fn frontend_clock(&self, frontend: u64) -> Millis {
        clock(self.seed.wrapping_add(frontend), self.now())
    }

    /// Records the loan that a call requests, before the lookup. Returns its term, or 0 if there is none.
    pub(super) fn lend(&mut self, call: &Call, role: Role, route: &Route) -> u64 {
        if call.wish.is_none() || (call.role, role) != (Role::Owner, Role::Owner) {
            return 0;
        }
        let (now, hash) = (self.now(), self.hash(call.key));
        let member = self.members.get_mut(&call.to).expect("a known member");
        let (lease, clock) = (member.lease_state(), member.clock(now));
        let term_ms = term_ms(LOAN_MAX_MS, member.duty(role, route, now), lease, clock);
        let loan = Loan {
            hash,
            to: call.number % FRONTENDS,
            over_at: over_at(clock, term_ms),
        };
        let is_noted = term_ms > 0 && member.lending.loans.note(loan, clock);
        let number = call.number;
        self.tell(|| format!("call {number} may borrow for {term_ms} ms: {is_noted}"));
        if is_noted { term_ms } else { 0 }
    }

    /// Sends a lent entry to its frontend.
    pub(super) fn lent(&mut self, call: &Call, entry: &Entry, term_ms: u64) {
        let (Some(question), Ok(version)) = (call.wish, <[u8; 8]>::try_from(entry.value())) else {
            return;
        };
        if term_ms > 0 {
            let lent = GrantedLoan {
                value: u64::from_le_bytes(version),
                bytes: version.len(),
                term_ms,
            };
            let ends = self.ends(call.number % FRONTENDS, call.to);
            self.say(ends, Said::Lent(ends, call.key, question, lent));
        }
    }

    fn ends(&self, frontend: u64, member: u64) -> Ends {
        let start = self.members[&member].start;
        Ends {
            frontend,
            member,
            start,
        }
    }

    /// Sends a message to a frontend, in order.
    fn say(&mut self, ends: Ends, said: Said) {
        let at = self.now() + self.delay();
        let borrower = self.borrowers.entry((ends.frontend, ends.member));
        let borrower = borrower.or_default();
        borrower.heard_until = at.max(borrower.heard_until + 1);
        let after = borrower.heard_until - self.now();
        self.queue.push(after, Happening::Said(said));
    }

    /// Recalls a key, or everything.
    pub(super) fn recall(&mut self, id: u64, hash: Option<KeyHash>) -> Recalled {
        let now = self.now();
        let member = &self.members[&id];
        let clock = member.clock(now);
        let mut loans = match hash {
            Some(hash) => member.lending.loans.of(hash, clock),
            None => member.lending.loans.all(clock),
        };
        // The table's iteration order is not deterministic.
        loans.sort_by_key(|loan| (loan.hash.0, loan.to));
        let mut recalled = Recalled {
            revocations: self.revoke(id, hash),
            ..Recalled::default()
        };
        for loan in loans {
            let ends = self.ends(loan.to, id);
            let member = self.members.get_mut(&id).expect("a known member");
            let (last, _) = member.lending.streams.entry(loan.to).or_default();
            *last += 1;
            let number = *last;
            self.say(ends, Said::Recall(ends, number, loan.hash));
            recalled.loans.push((loan, number));
        }
        match self.slip {
            Some(Slip::LoanForgotten) if hash.is_some() => Recalled::default(),
            Some(Slip::ReportedWithLoans) if hash.is_none() => Recalled::default(),
            _ => recalled,
        }
    }

    /// Whether no frontend can serve the recalled entries any longer.
    pub(super) fn are_returned(&self, id: u64, recalled: &Recalled) -> bool {
        let member = &self.members[&id];
        let clock = member.clock(self.now());
        let is_returned = |(loan, number): &(Loan<u64>, u64)| {
            let stream = member.lending.streams.get(&loan.to);
            clock >= loan.over_at || stream.is_some_and(|(_, returned)| returned >= number)
        };
        clock >= recalled.until
            && recalled.loans.iter().all(is_returned)
            && self.are_revoked(&recalled.revocations)
    }

    /// Reports a member's current view once all loans from earlier views have ended.
    pub(super) fn report(&mut self, id: u64) {
        let mut recalled = self.recall(id, None);
        let now = self.now();
        let member = self.members.get_mut(&id).expect("a known member");
        let waits = self.protocols != Protocols::None
            && !matches!(
                self.slip,
                Some(Slip::StartedAtOnce | Slip::RestartDoesNotWait)
            );
        let clock = member.clock(now);
        let begins_at = if waits {
            over_at(clock, LOAN_MAX_MS)
        } else {
            clock
        };
        recalled.until = *member.lending.begins_at.get_or_insert(begins_at);
        let (start, index) = (member.start, member.index);
        self.said(Said::Report(id, start, index, recalled));
    }

    /// Handles a message or a poll.
    pub(super) fn said(&mut self, said: Said) {
        let now = self.now();
        match said {
            Said::Lent(ends, ..) | Said::Recall(ends, ..)
                if self.stuck_until[&ends.frontend] > now =>
            {
                let after = self.stuck_until[&ends.frontend] - now;
                self.queue.push(after, Happening::Said(said));
            }
            Said::Lent(ends, key, question, lent) => self.borrow(ends, key, question, lent),
            Said::Recall(ends, number, hash) => self.give_back(ends, number, hash),
            Said::Returned(ends, number) => {
                let member = self.members.get_mut(&ends.member).expect("a known member");
                if member.start == ends.start {
                    let (_, returned) = member.lending.streams.entry(ends.frontend).or_default();
                    *returned = number;
                }
            }
            Said::Report(id, start, index, recalled) => {
                let member = &self.members[&id];
                // A newer view is reported instead.
                if (member.start, member.index) != (start, index) {
                    return;
                }
                if self.is_paused(id) || !self.are_returned(id, &recalled) {
                    let again = Said::Report(id, start, index, recalled);
                    return self.queue.push(LOOK_EVERY, Happening::Said(again));
                }
                self.members.get_mut(&id).expect("a known member").reports();
            }
        }
    }

    fn borrow(&mut self, ends: Ends, key: usize, question: LoanRequest, lent: GrantedLoan<u64>) {
        let (bytes, hash, group) = (key_of(key), self.hash(key), self.group());
        let slip = self.slip;
        let Some(borrower) = self.borrower(ends) else {
            return;
        };
        let question = match slip {
            Some(Slip::KeptAfterRecall) => borrower.borrowed.ask(question.asked_at),
            _ => question,
        };
        let key = Key {
            group,
            key: &bytes,
            hash,
        };
        borrower.borrowed.keep(question, &key, lent);
    }

    fn give_back(&mut self, ends: Ends, number: u64, hash: KeyHash) {
        let member = &self.members[&ends.member];
        let last = member.lending.streams.get(&ends.frontend);
        let is_last = member.start != ends.start || last.is_none_or(|(last, _)| *last == number);
        if !is_last && self.dice.chance(REPLACED) {
            return;
        }
        let slip = self.slip;
        let Some(borrower) = self.borrower(ends) else {
            return;
        };
        let hash = match (slip, borrower.recalls.come(number, hash)) {
            (Some(Slip::RecallMissed), None) => Some(hash),
            (_, hash) => hash,
        };
        borrower.borrowed.give_back(hash);
        self.seen.recalled += 1;
        self.tell(|| format!("{ends:?}: {number} is applied, {hash:?} dropped"));
        let after = self.delay();
        self.queue
            .push(after, Happening::Said(Said::Returned(ends, number)));
    }

    /// The recipient of a message, or `None` if the message predates the member's restart.
    fn borrower(&mut self, ends: Ends) -> Option<&mut Borrower> {
        let borrower = self.borrowers.entry((ends.frontend, ends.member));
        let borrower = borrower.or_default();
        if ends.start > borrower.start {
            borrower.borrowed.give_back(None);
            borrower.recalls = Recalls::default();
            borrower.start = ends.start;
        }
        (borrower.start == ends.start).then_some(borrower)
    }
}

impl Default for Borrower {
    fn default() -> Self {
        Self {
            start: 0,
            borrowed: LoanCache::new(LOAN_MAX_MS, LoanBudget::new(1 << 20)),
            recalls: Recalls::default(),
            heard_until: 0,
        }
    }
}
