//! Unit tests and a simulation of per-key loans with message delay, loss and clock drift. The invariant is that no read
//! returns a value after its invalidation is acknowledged.

use super::*;
use crate::ids::{Epoch, GroupId};
use crate::ownership::loan_cache::{
    GrantedLoan, Key, LoanBudget, LoanCache, LoanLookup, LoanRequest, Recalls,
};

const GROUP: GroupId = GroupId(1);
const NAMES: [&[u8]; 3] = [b"Tom", b"Ada", b"Joe"];
const FRONTENDS: usize = 3;

/// The injected delay in recording a loan. Other loans of the key would mask a shorter one.
const RECORD_DELAY_MS: u64 = 50;

fn key(index: usize) -> Key<'static> {
    let key = NAMES[index];
    let hash = KeyHash::of(GROUP, key);
    Key {
        group: GROUP,
        key,
        hash,
    }
}

/// A message between the owner and a frontend.
enum Message {
    /// A loan request for a key.
    Request(usize, LoanRequest),
    /// A grant: the key, the request, the version and the term.
    Lent(usize, LoanRequest, u64, u64),
    Recall(u64, KeyHash),
    Confirm(u64),
}

/// A pending delete: the key, the new version, and the recalls with their loans' expiry times.
type Delete = (usize, u64, Vec<(usize, u64, Millis)>);

struct Frontend {
    borrowed: LoanCache<u64>,
    recalls: Recalls,
    /// The numbers of the last recall sent and the last one confirmed.
    sent: u64,
    confirmed: u64,
    /// Clock slowdown, in parts per thousand.
    slowdown: u64,
    /// Messages are dropped until this time.
    partitioned_until: u64,
}

/// A protocol violation that the simulation must detect.
#[derive(Clone, Copy, PartialEq)]
enum InjectedBug {
    None,
    /// The value is looked up before the loan is recorded.
    RecordedLate,
    /// The frontend starts the loan at the response instead of the request.
    StartedLate,
    /// A delete does not wait for its recalls.
    NoWait,
}

struct World {
    now: u64,
    random: fastrand::Rng,
    bug: InjectedBug,
    loans: Loans<usize>,
    versions: [u64; NAMES.len()],
    /// The oldest version of each key that a read may return.
    floors: [u64; NAMES.len()],
    frontends: Vec<Frontend>,
    deletes: Vec<Delete>,
    /// Messages in transit, with their delivery time and frontend.
    messages: Vec<(u64, usize, Message)>,
    /// Loans that will be recorded late, with the time to record them.
    late: Vec<(u64, Loan<usize>)>,
    hits: u64,
}

impl World {
    fn new(seed: u64, bug: InjectedBug) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let frontends = (0..FRONTENDS).map(|_| Frontend {
            borrowed: LoanCache::new(LOAN_MAX_MS, LoanBudget::new(1 << 20)),
            recalls: Recalls::default(),
            sent: 0,
            confirmed: 0,
            slowdown: random.u64(0..=10),
            partitioned_until: 0,
        });
        let frontends = frontends.collect();
        Self {
            now: 0,
            random,
            bug,
            loans: Loans::default(),
            versions: [0; NAMES.len()],
            floors: [0; NAMES.len()],
            frontends,
            deletes: Vec::new(),
            messages: Vec::new(),
            late: Vec::new(),
            hits: 0,
        }
    }

    /// The time on a frontend's clock.
    fn frontend_time(&self, frontend: usize) -> Millis {
        Millis(self.now - self.now * self.frontends[frontend].slowdown / 1_000)
    }

    /// The time on the owner's clock, which runs 1% fast.
    fn owner_time(&self) -> Millis {
        Millis(self.now + self.now / 100)
    }

    fn send(&mut self, frontend: usize, message: Message) {
        let delay = match self.random.u8(..4) {
            0 => self.random.u64(0..200),
            _ => self.random.u64(0..5),
        };
        if self.frontends[frontend].partitioned_until <= self.now {
            self.messages.push((self.now + delay, frontend, message));
        }
    }

    fn read(&mut self, frontend: usize, index: usize) -> Result<(), String> {
        let now = self.frontend_time(frontend);
        let borrowed = &mut self.frontends[frontend].borrowed;
        match borrowed.look(&key(index), now) {
            LoanLookup::Borrowed(version) => {
                let (version, floor) = (*version, self.floors[index]);
                self.hits += 1;
                if version < floor {
                    return Err(format!("{version} after {floor} at {} ms", self.now));
                }
            }
            LoanLookup::Hot => {
                let request = borrowed.ask(now);
                self.send(frontend, Message::Request(index, request));
            }
            LoanLookup::Cold => {}
        }
        Ok(())
    }

    fn delete(&mut self, index: usize) {
        self.versions[index] += 1;
        let now = self.owner_time();
        let loans = self.loans.of(key(index).hash, now);
        let mut waits_for = Vec::new();
        for loan in loans {
            let frontend = &mut self.frontends[loan.to];
            frontend.sent += 1;
            let number = frontend.sent;
            waits_for.push((loan.to, number, loan.over_at));
            self.send(loan.to, Message::Recall(number, loan.hash));
        }
        if self.bug == InjectedBug::NoWait {
            waits_for.clear();
        }
        let version = self.versions[index];
        self.deletes.push((index, version, waits_for));
    }

    /// Acknowledges deletes whose recalls are all confirmed or expired.
    fn acknowledge(&mut self) {
        let now = self.owner_time();
        let (frontends, floors) = (&self.frontends, &mut self.floors);
        self.deletes.retain(|(index, version, waits_for)| {
            let mut waits_for = waits_for.iter();
            let is_waiting = waits_for.any(|(frontend, number, over_at)| {
                frontends[*frontend].confirmed < *number && now < *over_at
            });
            if !is_waiting {
                floors[*index] = floors[*index].max(*version);
            }
            is_waiting
        });
    }

    fn deliver(&mut self, frontend: usize, message: Message) {
        match message {
            Message::Request(index, request) => self.lend(frontend, index, request),
            Message::Lent(index, request, version, term_ms) => {
                let now = self.frontend_time(frontend);
                let borrowed = &mut self.frontends[frontend].borrowed;
                let request = match self.bug {
                    InjectedBug::StartedLate => borrowed.ask(now),
                    _ => request,
                };
                let lent = GrantedLoan {
                    value: version,
                    bytes: 8,
                    term_ms,
                };
                borrowed.keep(request, &key(index), lent);
            }
            Message::Recall(number, hash) => {
                let state = &mut self.frontends[frontend];
                let hash = state.recalls.come(number, hash);
                state.borrowed.give_back(hash);
                self.send(frontend, Message::Confirm(number));
            }
            Message::Confirm(number) => {
                let confirmed = &mut self.frontends[frontend].confirmed;
                *confirmed = number.max(*confirmed);
            }
        }
    }

    fn lend(&mut self, frontend: usize, index: usize, request: LoanRequest) {
        let now = self.owner_time();
        let loan = Loan {
            hash: key(index).hash,
            to: frontend,
            over_at: over_at(now, LOAN_MAX_MS),
        };
        match self.bug {
            InjectedBug::RecordedLate => self.late.push((self.now + RECORD_DELAY_MS, loan)),
            _ => assert!(self.loans.note(loan, now)),
        }
        let version = self.versions[index];
        self.send(
            frontend,
            Message::Lent(index, request, version, LOAN_MAX_MS),
        );
    }

    fn tick(&mut self) {
        let now = self.now;
        let messages = std::mem::take(&mut self.messages).into_iter();
        let (due, later): (Vec<_>, Vec<_>) = messages.partition(|(at, ..)| *at <= now);
        self.messages = later;
        for (_, frontend, message) in due {
            if self.frontends[frontend].partitioned_until <= now {
                self.deliver(frontend, message);
            }
        }
        let owner_time = self.owner_time();
        let late = std::mem::take(&mut self.late).into_iter();
        let (recorded, late): (Vec<_>, Vec<_>) = late.partition(|(at, _)| *at <= now);
        self.late = late;
        for (_, loan) in recorded {
            assert!(self.loans.note(loan, owner_time));
        }
        self.acknowledge();
        self.now += 1;
    }

    fn run(mut self) -> Result<u64, String> {
        // After a minute, 1% drift has accumulated an offset larger than any safety margin.
        self.now = self.random.u64(0..100_000);
        let end = self.now + 5_000;
        while self.now < end {
            for frontend in 0..FRONTENDS {
                let index = self.random.usize(..NAMES.len());
                self.read(frontend, index)?;
            }
            if self.random.u8(..100) == 0 {
                let index = self.random.usize(..NAMES.len());
                self.delete(index);
            }
            if self.random.u16(..1_000) == 0 {
                let frontend = self.random.usize(..FRONTENDS);
                self.frontends[frontend].partitioned_until = self.now + self.random.u64(0..1_000);
            }
            self.tick();
        }
        Ok(self.hits)
    }
}

/// The number of simulation seeds.
const SEEDS: u64 = 40;

#[test]
fn no_read_returns_a_value_older_than_an_acknowledged_delete() {
    for seed in 0..SEEDS {
        let hits = World::new(seed, InjectedBug::None).run();
        let hits = hits.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        assert!(hits > 1_000, "seed {seed}: only {hits} reads of loans");
    }
}

#[test]
fn each_injected_bug_is_detected() {
    for (name, bug) in [
        ("a loan that is recorded late", InjectedBug::RecordedLate),
        (
            "a loan that starts at the response",
            InjectedBug::StartedLate,
        ),
        ("a delete that does not wait", InjectedBug::NoWait),
    ] {
        let is_found = (0..SEEDS).any(|seed| World::new(seed, bug).run().is_err());
        assert!(is_found, "{name} is not found");
    }
}

#[test]
fn a_member_lends_only_with_authority_and_for_at_most_half_of_its_lease() {
    let lease = |until| LeaseState {
        until: Millis(until),
        settled: Epoch(0),
    };
    for (requested_ms, duty, until, term) in [
        (300, Authority::Acts, 5_000, 300),
        (9_000, Authority::Acts, 5_000, LOAN_MAX_MS),
        (300, Authority::Acts, 1_400, 200),
        (300, Authority::Acts, 900, 0),
        (300, Authority::TakesOver, 5_000, 0),
        (300, Authority::Arrives, 5_000, 0),
        (300, Authority::Isolated, 5_000, 0),
    ] {
        let actual = term_ms(requested_ms, duty, lease(until), Millis(1_000));
        assert_eq!(actual, term, "{requested_ms} {duty:?} {until}");
    }
}

#[test]
fn loans_are_tracked_until_they_expire_and_limited_by_the_tracking_capacity() {
    let mut loans = Loans::default();
    let loan = |hash, to, over_at| Loan {
        hash: KeyHash(hash),
        to,
        over_at: Millis(over_at),
    };
    for hash in 0..LOANS_MAX as u64 {
        assert!(loans.note(loan(hash, 'a', 500), Millis(0)));
    }
    assert!(!loans.note(loan(7, 'b', 500), Millis(1)));
    for _ in 0..2 {
        assert_eq!(loans.of(KeyHash(7), Millis(499)).len(), 1);
    }
    assert_eq!(loans.all(Millis(499)).len(), LOANS_MAX);
    assert!(loans.of(KeyHash(7), Millis(500)).is_empty());
    assert!(
        loans.note(loan(7, 'b', 1_000), Millis(500)),
        "the earlier loans have expired"
    );
    assert_eq!(loans.all(Millis(500)).len(), 1);
}

#[test]
fn repeated_loans_of_a_key_to_one_borrower_merge_with_the_latest_expiry() {
    let mut loans = Loans::default();
    for (to, over_at) in [('a', 500), ('b', 600), ('a', 700), ('a', 650)] {
        let loan = Loan {
            hash: KeyHash(7),
            to,
            over_at: Millis(over_at),
        };
        assert!(loans.note(loan, Millis(0)));
    }
    let active = |now| loans.of(KeyHash(7), Millis(now)).len();
    assert_eq!([499, 599, 699, 700].map(active), [2, 2, 1, 0]);
}
