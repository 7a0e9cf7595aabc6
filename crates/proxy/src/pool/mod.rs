//! Decides which client gets which server connection, and when a login must be repeated. Pure.
//!
//! A connection serves one client at a time. [`traces`] follows what that client may leave behind, and [`reset`]
//! removes it.

pub(crate) mod reset;
#[cfg(test)]
mod tests;
pub(crate) mod traces;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// A client gets a used connection only within this time of the start of a successful login with its credentials.
const LOGIN_VALID_FOR: Duration = Duration::from_millis(9_500);

/// From this age, one client in each interval repeats the login, so that the others need not wait for it.
const LOGIN_REPEATED_AFTER: Duration = Duration::from_secs(8);
const REPETITION_INTERVAL: Duration = Duration::from_secs(1);

/// Without a connection, a key's identity is kept this long, so that its next connection can last.
const LOGIN_KEPT_FOR: Duration = Duration::from_mins(1);

const MAX_IDLE_TIME: Duration = Duration::from_secs(15);

/// A backend never shrinks its catalog caches.
const MAX_AGE: Duration = Duration::from_hours(1);

/// The interval of one key's attempts while the server is full or down.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const FULL_FOR: Duration = Duration::from_secs(10);

/// Up to this many later clients can use a connection that the first one would have to replace.
const MAX_OVERTAKERS: usize = 32;

/// A keyed hash of a startup message and a password.
pub(crate) type Key = [u8; 32];

/// A client's place in the queue.
pub(crate) type Ticket = u64;
pub(crate) type Id = u64;

/// Who logs in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Party {
    pub(crate) key: Key,
    /// The hashes of the names.
    pub(crate) user: u64,
    pub(crate) database: u64,
}

/// The server's limit of connections that a login has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Role,
    Database,
    Server,
}

impl Limit {
    fn is_shared(self, one: Party, other: Party) -> bool {
        match self {
            Self::Role => one.user == other.user,
            Self::Database => one.database == other.database,
            Self::Server => true,
        }
    }
}

/// Why a login has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Denied,
    Full(Limit),
    Down,
}

/// What the caller must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Reuse(Ticket, Id),
    /// The connection counts from now until [`Pool::remove`].
    Open(Ticket, Id),
    /// The client must queue again with a password.
    AskPassword(Ticket),
    Close(Id),
}

struct Waiter {
    party: Party,
    repeats_login: bool,
    overtakers: usize,
}

struct Connection {
    party: Party,
    opened_at: Duration,
    /// `None` during its login, and if it is never to be reused.
    identity: Option<u128>,
    /// Whether it was opened only to repeat a login.
    is_probe: bool,
    is_closing: bool,
}

/// The last successful login of a key.
struct Login {
    started_at: Duration,
    /// A hash of what PostgreSQL applies to a session only at its start, and when that was first seen.
    identity: u128,
    seen_since: Duration,
    next_repetition: Duration,
}

/// Makes the logins of a key go one at a time.
struct Throttle {
    party: Party,
    /// `None` if the server is down.
    limit: Option<Limit>,
    /// Its clients queue again for each attempt, and so lose their own counts.
    overtakers: usize,
    next_attempt: Duration,
    until: Duration,
}

#[derive(Default)]
pub(crate) struct Pool {
    size: usize,
    /// How long clients wait for a server that has gone down.
    patience: Duration,
    waiters: BTreeMap<Ticket, Waiter>,
    connections: HashMap<Id, Connection>,
    /// With the time of their release. The most recent is last.
    idle: Vec<(Id, Duration)>,
    closing: usize,
    logins: HashMap<Key, Login>,
    throttles: HashMap<Key, Throttle>,
    /// For the keys without a password: when the server has last asked for one.
    challenges: HashMap<Key, Duration>,
    /// The keys whose sessions have had no identity, and since when.
    unidentified: HashMap<Key, Duration>,
    last_id: Id,
    /// No connection up to this one is reused.
    last_retired: Id,
    has_logged_in: bool,
    down_since: Option<Duration>,
    orders: Vec<Order>,
}

impl Pool {
    pub(crate) fn new(size: usize, patience: Duration) -> Self {
        Self {
            size,
            patience,
            ..Self::default()
        }
    }

    /// The connections that are not idle, the idle ones, and the waiting clients.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let idle = self.idle.len();
        [self.connections.len() - idle, idle, self.waiters.len()]
    }

    pub(crate) fn is_down(&self) -> bool {
        self.down_since.is_some()
    }

    /// False for a while after the query for an identity has been useless. It may be an error in the server's log.
    pub(crate) fn is_identifiable(&self, key: &Key) -> bool {
        !self.unidentified.contains_key(key)
    }

    /// Takes a key without a password.
    pub(crate) fn needs_password(&self, key: &Key, now: Duration) -> bool {
        (self.challenges.get(key)).is_some_and(|it| now < *it + LOGIN_VALID_FOR)
    }

    /// Notes whether the server has asked for a password. Takes the key without one.
    pub(crate) fn note_challenge(&mut self, key: Key, is_challenged: bool, now: Duration) {
        if !is_challenged {
            self.challenges.remove(&key);
            return;
        }
        self.challenges.insert(key, now);
        self.logins.remove(&key);
        let waiters = self.waiters.extract_if(.., |_, it| it.party.key == key);
        (self.orders).extend(waiters.map(|(ticket, _)| Order::AskPassword(ticket)));
    }

    pub(crate) fn enqueue(&mut self, ticket: Ticket, party: Party, now: Duration) {
        if self.needs_password(&party.key, now) {
            return self.orders.push(Order::AskPassword(ticket));
        }
        let waiter = Waiter {
            party,
            repeats_login: false,
            overtakers: 0,
        };
        self.waiters.insert(ticket, waiter);
    }

    pub(crate) fn dequeue(&mut self, ticket: Ticket) {
        self.waiters.remove(&ticket);
    }

    /// Takes a successful login, whose `key` has a password only if the server has asked for that. Returns a connection
    /// with prepared statements, if the client should take that one instead.
    pub(crate) fn log_in(
        &mut self,
        id: Id,
        key: Key,
        identity: Option<u128>,
        now: Duration,
    ) -> Option<Id> {
        (self.has_logged_in, self.down_since) = (true, None);
        self.throttles.retain(|_, it| it.limit.is_some());
        if let Some(throttle) = self.throttles.get_mut(&key) {
            throttle.next_attempt = now;
        }
        let connection = self.connections.get_mut(&id)?;
        // A client that has queued without its password could not get a used connection.
        let is_probe = connection.is_probe || connection.party.key != key;
        (connection.party.key, connection.identity) = (key, identity);
        let started_at = connection.opened_at;
        let Some(identity) = identity else {
            self.unidentified.entry(key).or_insert(now);
            self.logins.remove(&key);
            return None;
        };
        let known = self.logins.get(&key);
        if known.is_none_or(|it| it.started_at <= started_at) {
            let same = known.filter(|it| it.identity == identity);
            let login = Login {
                started_at,
                identity,
                seen_since: same.map_or(now, |it| it.seen_since),
                next_repetition: started_at + LOGIN_REPEATED_AFTER,
            };
            self.logins.insert(key, login);
        }
        self.close_useless(now);
        let is_lasting = |place: &usize| self.is_certain(&self.connections[&self.idle[*place].0]);
        let place = self
            .idle_place(&key)
            .filter(|it| is_probe && is_lasting(it))?;
        self.start_closing(id);
        Some(self.idle.remove(place).0)
    }

    /// Takes a failed login. Returns whether its client should queue again.
    pub(crate) fn refuse(&mut self, id: Id, refusal: Refusal, now: Duration) -> bool {
        let Some((party, is_probe)) = self.connections.get(&id).map(|it| (it.party, it.is_probe))
        else {
            return false;
        };
        self.down_since.take_if(|_| refusal != Refusal::Down);
        let (limit, until) = match refusal {
            Refusal::Denied => {
                self.logins.remove(&party.key);
                self.throttles.remove(&party.key);
                return false;
            }
            Refusal::Full(limit) => {
                // The next client of this key closes an idle connection first.
                if let Some(login) = self.logins.get_mut(&party.key).filter(|_| is_probe) {
                    login.next_repetition = now;
                }
                (Some(limit), now + FULL_FOR)
            }
            Refusal::Down if !self.has_logged_in => return false,
            Refusal::Down => {
                // A server that is shutting down waits for them.
                self.retire_all();
                (None, *self.down_since.get_or_insert(now) + self.patience)
            }
        };
        let throttle = Throttle {
            party,
            limit,
            overtakers: self.throttles.get(&party.key).map_or(0, |it| it.overtakers),
            next_attempt: now + RETRY_INTERVAL,
            until,
        };
        self.throttles.insert(party.key, throttle);
        now < until
    }

    /// Takes a connection that is ready for another client.
    pub(crate) fn release(&mut self, id: Id, now: Duration) {
        self.idle.push((id, now));
    }

    /// Takes a connection that has closed, or has failed to open.
    pub(crate) fn remove(&mut self, id: Id, now: Duration) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };
        self.idle.retain(|(it, _)| *it != id);
        self.closing -= usize::from(connection.is_closing);
        for throttle in (self.throttles.values_mut()).filter(|_| connection.identity.is_some()) {
            if (throttle.limit).is_some_and(|it| it.is_shared(throttle.party, connection.party)) {
                throttle.next_attempt = now;
            }
        }
    }

    /// Closes the idle connections, and each other one after its client.
    pub(crate) fn retire_all(&mut self) {
        self.last_retired = self.last_id;
    }

    /// The same, also for connections that have yet to open.
    pub(crate) fn drain(&mut self) {
        self.last_retired = Id::MAX;
    }

    /// Forgets what no client needs.
    pub(crate) fn sweep(&mut self, now: Duration) {
        let keys: HashSet<_> = self.connections.values().map(|it| it.party.key).collect();
        self.logins
            .retain(|key, it| keys.contains(key) || now < it.started_at + LOGIN_KEPT_FOR);
        self.throttles.retain(|_, it| now < it.until);
        self.unidentified
            .retain(|_, it| now < *it + LOGIN_VALID_FOR);
        self.challenges.retain(|_, it| now < *it + LOGIN_VALID_FOR);
    }

    /// Must follow each other call, and be repeated while time passes.
    pub(crate) fn dispatch(&mut self, now: Duration) -> Vec<Order> {
        self.close_useless(now);
        // The waiters that will get the places of closing connections.
        let (mut successors, mut next) = (0, 0);
        // Once no connection is idle, the other waiters of a throttled key need no look.
        let mut throttled = None;
        while (!self.idle.is_empty() || self.connections.len() < self.size)
            && let Some((&ticket, waiter)) =
                (self.waiters.range(next..)).find(|(_, it)| Some(it.party.key) != throttled)
        {
            next = ticket + 1;
            let party = waiter.party;
            if self.needs_connection(ticket, party, now) {
                self.find_place(ticket, party, &mut successors, now);
            }
            if self.idle.is_empty() && self.waiters.contains_key(&ticket) {
                throttled = Some(party.key);
            }
        }
        std::mem::take(&mut self.orders)
    }

    fn idle_place(&self, key: &Key) -> Option<usize> {
        (self.idle.iter()).rposition(|(id, _)| self.connections[id].party.key == *key)
    }

    /// False if the waiter has got an idle connection, or waits for another client's login to get one.
    fn needs_connection(&mut self, ticket: Ticket, party: Party, now: Duration) -> bool {
        let (Some(place), Some(login), Some(waiter)) = (
            self.idle_place(&party.key),
            self.logins.get_mut(&party.key),
            self.waiters.get_mut(&ticket),
        ) else {
            return true;
        };
        waiter.repeats_login &= now >= login.started_at + LOGIN_REPEATED_AFTER;
        if now >= login.next_repetition {
            (waiter.repeats_login, login.next_repetition) = (true, now + REPETITION_INTERVAL);
        }
        if waiter.repeats_login {
            return true;
        }
        if now < login.started_at + LOGIN_VALID_FOR {
            self.waiters.remove(&ticket);
            (self.orders).push(Order::Reuse(ticket, self.idle.remove(place).0));
        }
        false
    }

    /// Lets the waiter open a connection, or else closes an idle one that is in its way.
    fn find_place(&mut self, ticket: Ticket, party: Party, successors: &mut usize, now: Duration) {
        let has_room = self.connections.len() < self.size;
        let throttle = (self.throttles.get_mut(&party.key)).filter(|it| now < it.until);
        let limit = match throttle {
            Some(throttle) if now < throttle.next_attempt => throttle.limit,
            _ if !has_room => Some(Limit::Server),
            _ => {
                if let Some(throttle) = throttle {
                    throttle.next_attempt = now + RETRY_INTERVAL;
                }
                return self.open(ticket, party, now);
            }
        };
        let is_in_the_way = |(id, _): &(Id, _)| {
            limit.is_some_and(|it| it.is_shared(party, self.connections[id].party))
        };
        if *successors < self.closing {
            *successors += 1;
        } else if let Some(place) = self.idle.iter().position(is_in_the_way) {
            let key = self.connections[&self.idle[place].0].party.key;
            let mut later = self.waiters.range(ticket + 1..).take(MAX_OVERTAKERS);
            let is_wanted = key != party.key && later.any(|(_, it)| it.party.key == key);
            let overtakers = match self.throttles.get_mut(&party.key).filter(|_| has_room) {
                Some(throttle) => Some(&mut throttle.overtakers),
                None => self.waiters.get_mut(&ticket).map(|it| &mut it.overtakers),
            };
            let is_overtaken = overtakers.is_some_and(|count| {
                *count = if is_wanted && *count < MAX_OVERTAKERS {
                    *count + 1
                } else {
                    0
                };
                *count > 0
            });
            if !is_overtaken {
                self.close_idle(place);
                *successors += 1;
            }
        }
    }

    fn open(&mut self, ticket: Ticket, party: Party, now: Duration) {
        let connection = Connection {
            party,
            opened_at: now,
            identity: None,
            is_probe: (self.waiters.remove(&ticket)).is_some_and(|it| it.repeats_login),
            is_closing: false,
        };
        self.last_id += 1;
        self.connections.insert(self.last_id, connection);
        self.orders.push(Order::Open(ticket, self.last_id));
    }

    /// The first sessions with an identity may have started just before a change that their identity reflects.
    fn is_certain(&self, connection: &Connection) -> bool {
        (self.logins.get(&connection.party.key))
            .is_some_and(|it| connection.opened_at >= it.seen_since)
    }

    fn is_reusable(&self, id: Id, now: Duration) -> bool {
        let connection = &self.connections[&id];
        let identity = self.logins.get(&connection.party.key).map(|it| it.identity);
        id > self.last_retired
            && identity.is_some_and(|it| connection.identity == Some(it))
            && now
                < connection.opened_at
                    + if self.is_certain(connection) {
                        MAX_AGE
                    } else {
                        LOGIN_VALID_FOR
                    }
    }

    fn close_useless(&mut self, now: Duration) {
        for place in (0..self.idle.len()).rev() {
            let (id, since) = self.idle[place];
            if now >= since + MAX_IDLE_TIME || !self.is_reusable(id, now) {
                self.close_idle(place);
            }
        }
    }

    fn close_idle(&mut self, place: usize) {
        let (id, _) = self.idle.remove(place);
        self.start_closing(id);
        self.orders.push(Order::Close(id));
    }

    fn start_closing(&mut self, id: Id) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.is_closing = true;
            self.closing += 1;
        }
    }
}
