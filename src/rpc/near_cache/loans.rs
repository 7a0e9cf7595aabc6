//! The frontend's side of per-key loans, the legacy near-cache protocol.
//!
//! Loans are stored per pipeline, and thus per core, so requests do not contend across cores. The router checks them
//! before calling the node. `stream` drops recalled entries, and all entries when the node becomes unreachable.
//! [`crate::ownership::loans`] has the rules.

use parking_lot::Mutex;

use crate::hash::KeyHash;
use crate::ids::Millis;
use crate::ownership::loan_cache::{
    GrantedLoan, Key, LoanBudget, LoanCache, LoanLookup, LoanRequest,
};
use crate::rpc::proto::{Answer, Detail};
use crate::rpc::wire::Reply;

/// Larger values are not cached, because their unread bytes are accounted per response.
const MAX_VALUE_BYTES: usize = 64 << 10;

/// Loan settings for all pipelines of a process. Loans are disabled by default.
#[derive(Clone, Debug, Default)]
pub struct LoanSettings {
    /// Requested loan duration in milliseconds; 0 disables loans.
    pub borrow_ms: u32,
    /// The memory budget shared by all pipelines.
    pub room: LoanBudget,
}

/// The per-key loans of one pipeline.
pub struct PipelineLoans {
    borrow_ms: u32,
    /// Cached responses with their request times. The lock is uncontended with per-core runtimes.
    borrowed: Mutex<LoanCache<(Reply, Millis)>>,
}

/// A pending loan request.
#[derive(Clone, Copy, Debug)]
pub struct PendingLoan {
    request: LoanRequest,
    /// The duration to request in the [`Call`](crate::rpc::proto::Call).
    pub borrow_ms: u32,
}

impl PipelineLoans {
    pub(in crate::rpc) fn new(settings: &LoanSettings) -> Self {
        let borrowed = LoanCache::new(settings.borrow_ms.into(), settings.room.clone());
        Self {
            borrow_ms: settings.borrow_ms,
            borrowed: Mutex::new(borrowed),
        }
    }

    /// Looks up the cached response for a key at `now`.
    #[must_use]
    pub fn look(&self, key: &Key<'_>, now: Millis) -> LoanLookup<Reply> {
        let mut borrowed = self.borrowed.lock();
        match borrowed.look(key, now) {
            LoanLookup::Borrowed((reply, requested_at)) => {
                LoanLookup::Borrowed(aged(reply.clone(), now.since(*requested_at)))
            }
            LoanLookup::Hot => LoanLookup::Hot,
            LoanLookup::Cold => LoanLookup::Cold,
        }
    }

    /// Starts a loan request. Must be called before the call is sent, because the term starts at `now`.
    #[must_use]
    pub fn wish(&self, now: Millis) -> PendingLoan {
        PendingLoan {
            request: self.borrowed.lock().ask(now),
            borrow_ms: self.borrow_ms,
        }
    }

    /// Caches the response to a loan request if the loan was granted.
    pub fn keep(&self, loan_request: PendingLoan, key: &Key<'_>, reply: &Reply) {
        if reply.answer.lent_ms == 0 || reply.value.len() > MAX_VALUE_BYTES {
            return;
        }
        let mut answer = reply.answer.clone();
        answer.set_detail(Detail::Hot);
        // Copy the value, because a slice would keep the whole message in memory.
        let value = bytes::Bytes::copy_from_slice(&reply.value);
        let lent = GrantedLoan {
            value: (Reply { answer, value }, loan_request.request.asked_at),
            bytes: reply.value.len(),
            term_ms: reply.answer.lent_ms.into(),
        };
        self.borrowed.lock().keep(loan_request.request, key, lent);
    }

    /// Drops the entry for `hash`, or all entries for `None`.
    pub(in crate::rpc) fn invalidate(&self, hash: Option<KeyHash>) {
        self.borrowed.lock().give_back(hash);
    }
}

/// Adjusts a response's age and TTL by `ms` milliseconds.
fn aged(reply: Reply, ms: u64) -> Reply {
    let Reply { answer, value } = reply;
    let answer = Answer {
        age_ms: answer.age_ms + ms,
        ttl_ms: answer.ttl_ms.saturating_sub_unsigned(ms),
        ..answer
    };
    Reply { answer, value }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::GroupId;

    const GROUP: GroupId = GroupId(1);

    fn key() -> Key<'static> {
        let key = b"Tom";
        let hash = KeyHash::of(GROUP, key);
        Key {
            group: GROUP,
            key,
            hash,
        }
    }

    fn reply(lent_ms: u32, bytes: usize) -> Reply {
        let answer = Answer {
            lent_ms,
            age_ms: 1_000,
            ttl_ms: 5_000,
            ..Answer::default()
        };
        let value = Bytes::from(vec![7; bytes]);
        Reply { answer, value }
    }

    fn borrowing() -> PipelineLoans {
        PipelineLoans::new(&LoanSettings {
            borrow_ms: 500,
            room: LoanBudget::new(1 << 20),
        })
    }

    #[test]
    fn a_borrowed_response_ages_and_reports_its_source() {
        let borrowing = borrowing();
        let loan_request = borrowing.wish(Millis(100));
        assert_eq!(loan_request.borrow_ms, 500);
        borrowing.keep(loan_request, &key(), &reply(500, 3));
        let LoanLookup::Borrowed(found) = borrowing.look(&key(), Millis(350)) else {
            panic!("the entry is cached");
        };
        let answer = &found.answer;
        let actual = (answer.age_ms, answer.ttl_ms, answer.detail);
        assert_eq!(actual, (1_250, 4_750, Detail::Hot.into()));
        assert_eq!(found.value, reply(0, 3).value);
    }

    #[test]
    fn a_response_without_a_loan_or_too_large_is_not_cached() {
        let borrowing = borrowing();
        for reply in [reply(0, 3), reply(500, MAX_VALUE_BYTES + 1)] {
            let loan_request = borrowing.wish(Millis(0));
            borrowing.keep(loan_request, &key(), &reply);
            assert!(matches!(
                borrowing.look(&key(), Millis(1)),
                LoanLookup::Cold
            ));
        }
    }
}
