//! The pool's rules in small cases, and its guarantees under seeded random events.

use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn party(number: u8) -> Party {
    Party {
        key: [number; 32],
        user: number.into(),
        database: 0,
    }
}

struct Bench {
    pool: Pool,
    now: Duration,
    tickets: Ticket,
}

impl Bench {
    fn new(size: usize) -> Self {
        Self {
            pool: Pool::new(size, 30 * SECOND),
            now: SECOND,
            tickets: 0,
        }
    }

    fn after(&mut self, time: Duration) -> Vec<Order> {
        self.now += time;
        self.pool.sweep(self.now);
        self.pool.dispatch(self.now)
    }

    fn arrive(&mut self, number: u8) -> Vec<Order> {
        self.tickets += 1;
        self.pool.enqueue(self.tickets, party(number), self.now);
        self.after(MS)
    }

    fn log_in(&mut self, id: Id, number: u8, identity: u128) -> Option<Id> {
        self.now += MS;
        (self.pool).log_in(id, party(number).key, Some(identity), self.now)
    }

    /// Opens a connection for a client that keeps it.
    fn open(&mut self, number: u8) -> Id {
        let [Order::Open(_, id)] = self.arrive(number)[..] else {
            panic!("no connection is opened");
        };
        assert_eq!(self.log_in(id, number, 1), None);
        id
    }

    fn release(&mut self, id: Id) -> Vec<Order> {
        self.pool.release(id, self.now);
        self.after(MS)
    }

    fn remove(&mut self, id: Id) -> Vec<Order> {
        self.pool.remove(id, self.now);
        self.after(MS)
    }

    /// One idle connection, whose identity an earlier login has confirmed.
    fn warm(size: usize) -> (Self, Id) {
        let mut bench = Self::new(size);
        let (first, second) = (bench.open(1), bench.open(1));
        bench.remove(first);
        bench.release(second);
        (bench, second)
    }
}

#[test]
fn a_repeated_login_keeps_the_used_connection_unless_the_identity_has_changed() {
    for (identity, is_kept) in [(1, true), (2, false)] {
        let (mut bench, used) = Bench::warm(5);
        bench.after(10 * SECOND);
        assert_eq!(bench.arrive(1), [Order::Open(3, 3)]);
        assert_eq!(bench.arrive(1), [], "it waits for that login");
        assert_eq!(bench.log_in(3, 1, identity), is_kept.then_some(used));
        assert_eq!(bench.after(MS).contains(&Order::Close(used)), !is_kept);
    }
}

#[test]
fn others_are_served_while_a_login_is_repeated_early() {
    let (mut bench, used) = Bench::warm(5);
    bench.after(8 * SECOND);
    assert_eq!(bench.arrive(1), [Order::Open(3, 3)]);
    assert_eq!(bench.arrive(1), [Order::Reuse(4, used)]);
    assert!(!bench.pool.refuse(3, Refusal::Denied, bench.now));
    assert_eq!(bench.release(used), [Order::Close(used)]);
}

#[test]
fn the_first_connection_of_an_identity_is_replaced() {
    let mut bench = Bench::new(5);
    let first = bench.open(1);
    bench.release(first);
    assert_eq!(bench.after(10 * SECOND), [Order::Close(first)]);
    let (mut bench, used) = Bench::warm(5);
    assert_eq!(bench.after(10 * SECOND), []);
    assert_eq!(bench.after(5 * SECOND), [Order::Close(used)]);
}

#[test]
fn only_a_connection_that_shares_the_servers_limit_gives_way() {
    let mut bench = Bench::new(5);
    let (own, other) = (bench.open(1), bench.open(2));
    bench.release(other);
    assert_eq!(bench.arrive(1), [Order::Open(3, 3)]);
    assert!(bench.pool.refuse(3, Refusal::Full(Limit::Role), bench.now));
    bench.remove(3);
    assert_eq!(bench.arrive(1), []);
    assert_eq!(bench.remove(own), [Order::Open(4, 4)]);
    assert!(
        bench
            .pool
            .refuse(4, Refusal::Full(Limit::Server), bench.now)
    );
    bench.remove(4);
    assert_eq!(bench.arrive(1), [Order::Close(other)]);
}

#[test]
fn a_login_is_repeated_at_the_servers_limit() {
    let (mut bench, used) = Bench::warm(5);
    bench.after(8 * SECOND);
    assert_eq!(bench.arrive(1), [Order::Open(3, 3)]);
    assert!(bench.pool.refuse(3, Refusal::Full(Limit::Role), bench.now));
    bench.remove(3);
    assert_eq!(bench.arrive(1), [Order::Close(used)]);
    assert_eq!(bench.remove(used), [Order::Open(4, 4)]);
}

#[test]
fn with_few_clients_the_second_connection_lasts() {
    for pause in [8, 12] {
        let mut bench = Bench::new(5);
        let first = bench.open(1);
        bench.release(first);
        if bench.after(pause * SECOND) == [Order::Close(first)] {
            bench.remove(first);
            bench.after(MS);
        }
        let second = bench.open(1);
        bench.release(second);
        assert!(!bench.after(12 * SECOND).contains(&Order::Close(second)));
    }
}

#[test]
fn later_clients_overtake_the_first_only_for_a_while() {
    let mut bench = Bench::new(1);
    let id = bench.open(1);
    bench.arrive(2);
    for _ in 0..MAX_OVERTAKERS {
        bench.arrive(1);
        assert_eq!(bench.release(id), [Order::Reuse(bench.tickets, id)]);
    }
    bench.arrive(1);
    assert_eq!(bench.release(id), [Order::Close(id)]);
    assert_eq!(bench.remove(id), [Order::Open(2, 2)]);
}

#[test]
fn a_throttled_key_is_overtaken_only_for_a_while_across_its_attempts() {
    let mut bench = Bench::new(5);
    let id = bench.open(1);
    // Otherwise its login would be due.
    bench
        .pool
        .logins
        .values_mut()
        .for_each(|it| it.next_repetition = Duration::MAX);
    let closed = (1..100).find(|_| {
        bench.now += RETRY_INTERVAL;
        bench.pool.enqueue(0, party(2), bench.now);
        let [Order::Open(0, attempt)] = bench.pool.dispatch(bench.now)[..] else {
            panic!("no connection is opened");
        };
        bench
            .pool
            .refuse(attempt, Refusal::Full(Limit::Server), bench.now);
        bench.pool.remove(attempt, bench.now);
        bench.pool.enqueue(0, party(2), bench.now);
        bench.pool.enqueue(1, party(1), bench.now);
        bench.release(id).contains(&Order::Close(id))
    });
    assert_eq!(closed, Some(MAX_OVERTAKERS + 1));
}

#[test]
fn clients_wait_only_for_a_server_that_has_been_up_recently() {
    let is_retried = |bench: &mut Bench| {
        let Some(&Order::Open(_, id)) = bench.arrive(2).last() else {
            panic!("no connection is opened");
        };
        let is_retried = bench.pool.refuse(id, Refusal::Down, bench.now);
        bench.remove(id);
        bench.after(20 * SECOND);
        is_retried
    };
    assert!(!is_retried(&mut Bench::new(5)));
    let (mut bench, _) = Bench::warm(5);
    assert_eq!(
        [(); 3].map(|()| is_retried(&mut bench)),
        [true, true, false]
    );
    assert_eq!(bench.pool.counts()[1], 0);
}

#[test]
fn a_challenge_sends_back_the_clients_without_a_password() {
    let mut bench = Bench::new(1);
    bench.open(1);
    bench.arrive(1);
    bench.pool.note_challenge(party(1).key, true, bench.now);
    assert_eq!(bench.arrive(1), [2, 3].map(Order::AskPassword));
    bench.after(10 * SECOND);
    assert_eq!(bench.arrive(1), []);
}

/// What ends a connection's current step.
enum Due {
    Login(Ticket, Duration),
    Release,
    Exit,
}

/// Clients of four keys arrive for a minute. One key's password stops working, and another's defaults change.
#[test]
fn no_client_gets_an_outdated_login_or_waits_without_end() {
    const CHANGE: Duration = Duration::from_secs(20);
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (size, rate) = (random.usize(1..8), random.u32(2..400));
        let (mut bench, mut steps) = (Bench::new(size), Vec::new());
        let (mut clients, mut sessions) = (HashMap::new(), HashMap::new());
        while bench.now < 60 * SECOND || !clients.is_empty() {
            let now = bench.now;
            assert!(now < 120 * SECOND, "seed {seed}: {clients:?} starve");
            if now < 60 * SECOND && clients.len() < 100 && random.u32(..rate) == 0 {
                bench.tickets += 1;
                let number = *clients.entry(bench.tickets).or_insert(random.u8(..4));
                bench.pool.enqueue(bench.tickets, party(number), now);
            }
            let mut served = Vec::new();
            for (_, id, due) in Vec::from_iter(steps.extract_if(.., |(at, _, _)| *at <= now)) {
                match due {
                    Due::Login(ticket, at) if clients[&ticket] == 0 && at >= CHANGE => {
                        bench.pool.refuse(id, Refusal::Denied, now);
                        bench.pool.remove(id, now);
                        clients.remove(&ticket);
                    }
                    Due::Login(ticket, at) => {
                        let number = clients[&ticket];
                        sessions.insert(id, (number, at));
                        let used = bench.log_in(id, number, (number == 1 && now >= CHANGE).into());
                        steps.extend(used.map(|_| (now + MS, id, Due::Exit)));
                        served.push((ticket, used.unwrap_or(id)));
                    }
                    Due::Release => bench.pool.release(id, now),
                    Due::Exit => bench.pool.remove(id, now),
                }
            }
            for order in bench.after(5 * MS) {
                let at = now + random.u32(..200) * MS;
                match order {
                    Order::Reuse(ticket, id) => served.push((ticket, id)),
                    Order::Open(ticket, id) => steps.push((at, id, Due::Login(ticket, now))),
                    Order::Close(id) => steps.push((at, id, Due::Exit)),
                    Order::AskPassword(_) => unreachable!(),
                }
            }
            for (ticket, id) in served {
                let (number, opened_at) = sessions[&id];
                assert_eq!(clients.remove(&ticket), Some(number));
                assert!(
                    number > 1 || opened_at >= CHANGE || now < CHANGE + 10 * SECOND,
                    "seed {seed}"
                );
                assert!(
                    steps.iter().all(|(_, it, _)| *it != id),
                    "seed {seed}: it is shared"
                );
                steps.push((now + random.u32(..50) * MS, id, Due::Release));
            }
            assert!(steps.len() + bench.pool.counts()[1] <= size, "seed {seed}");
        }
    }
}
