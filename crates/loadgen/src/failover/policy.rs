//! Decides when a read is hedged or retried, and on which address. Pure.
//!
//! This is the client policy of `docs/reference/clients.md`, except that it also retries origin errors. Times are
//! offsets from the start of the run.

use std::cmp::Reverse;
use std::time::Duration;

/// How long the latest attempt may be pending before the next one starts.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// The linear backoff increment per attempt. The first retry is immediate.
const BACKOFF_STEP: Duration = Duration::from_millis(10);

/// Attempts per request. Healthy balancers keep routing to a lost frontend until its health check fails, so
/// every attempt can hang. The limit covers 4 s of hedging, because a node failover can add to the wait.
const MAX_ATTEMPTS: usize = 16;

/// How long a failing address is avoided before one request probes it.
const AVOID_DURATION: Duration = Duration::from_secs(10);

/// Capacity of the retry budget. Each request adds one token and each further attempt takes one, so failover at most
/// doubles the load. If a third of all attempts fail, failover needs half a token per request.
const BUDGET_TOKENS: u32 = 100;

/// Tokens reserved for retries: a denied hedge can wait, but a denied retry fails its request.
const RETRY_RESERVE_TOKENS: u32 = 50;

/// Why an attempt starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    First,
    /// The previous attempt is still pending.
    Hedge,
    /// The previous attempt failed.
    Retry,
}

/// An attempt to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Start {
    /// Position among the request's attempts, from 0.
    pub(super) number: usize,
    pub(super) address: usize,
    pub(super) reason: Reason,
    /// Whether the attempt probes an avoided address, whose idle connections are probably dead.
    pub(super) is_probe: bool,
}

/// The next action for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Start(Start),
    /// Wait until an open attempt ends, at most until this time.
    Wait(Duration),
    /// Fail with the result of the attempt that ended last.
    GiveUp,
    /// Fail with a timeout.
    TimeOut,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    address: usize,
    started: Duration,
    is_open: bool,
}

/// The attempts of one request. None is cancelled before the request ends, because any of them may complete first.
#[derive(Debug)]
pub(super) struct Request {
    attempts: Vec<Attempt>,
    next_attempt_at: Duration,
    deadline: Duration,
    /// Whether the budget delayed or prevented an attempt.
    pub(super) was_denied: bool,
}

impl Request {
    fn attempts_on(&self, address: usize) -> usize {
        let attempts = self.attempts.iter();
        attempts
            .filter(|attempt| attempt.address == address)
            .count()
    }

    /// The step of a request that cannot start an attempt before `time`.
    fn wait_or_give_up(&self, time: Duration) -> Step {
        if self.attempts.iter().any(|attempt| attempt.is_open) {
            Step::Wait(time.min(self.deadline))
        } else {
            Step::GiveUp
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Health {
    last_success: Option<Duration>,
    /// Set from a failure until the next success.
    avoided_until: Option<Duration>,
    /// The value of [`Policy::picks`] when the address was last chosen.
    last_pick: u64,
}

/// Address health and the retry budget, shared by all requests of a worker.
#[derive(Debug)]
pub(super) struct Policy {
    addresses: Vec<Health>,
    tokens: u32,
    picks: u64,
}

/// Whether a response with this status is retried.
pub(super) fn is_retryable(status: u16) -> bool {
    matches!(status, 502..=504)
}

impl Policy {
    /// Creates a policy for this many addresses, at least one.
    pub(super) fn new(addresses: usize) -> Self {
        Self {
            addresses: vec![Health::default(); addresses],
            tokens: BUDGET_TOKENS,
            picks: 0,
        }
    }

    /// Begins a request, all of whose attempts end by `deadline`.
    pub(super) fn begin(&mut self, deadline: Duration) -> Request {
        self.tokens = (self.tokens + 1).min(BUDGET_TOKENS);
        Request {
            attempts: Vec::new(),
            next_attempt_at: Duration::ZERO,
            deadline,
            was_denied: false,
        }
    }

    /// Returns the request's next step. The first step is always [`Step::Start`].
    pub(super) fn step(&mut self, request: &mut Request, now: Duration) -> Step {
        let Some(latest) = request.attempts.last().copied() else {
            return self.start(request, Reason::First, now);
        };
        if latest.is_open && now >= request.next_attempt_at.min(request.deadline) {
            self.mark_suspect(latest, now);
        }
        if now >= request.deadline {
            return Step::TimeOut;
        }
        if request.attempts.len() == MAX_ATTEMPTS {
            return request.wait_or_give_up(request.deadline);
        }
        if now < request.next_attempt_at {
            return Step::Wait(request.next_attempt_at.min(request.deadline));
        }
        let (reason, reserve) = if latest.is_open {
            (Reason::Hedge, RETRY_RESERVE_TOKENS)
        } else {
            (Reason::Retry, 0)
        };
        if self.tokens <= reserve {
            request.was_denied = true;
            request.next_attempt_at = now + HEDGE_DELAY;
            return request.wait_or_give_up(request.next_attempt_at);
        }
        self.tokens -= 1;
        self.start(request, reason, now)
    }

    /// Records a response that is not retryable, which ends the request.
    pub(super) fn completed(&mut self, request: &Request, number: usize, now: Duration) {
        let health = &mut self.addresses[request.attempts[number].address];
        health.last_success = Some(now);
        health.avoided_until = None;
    }

    /// Records a connection error or a retryable response.
    pub(super) fn failed(&mut self, request: &mut Request, number: usize, now: Duration) {
        request.attempts[number].is_open = false;
        self.mark_suspect(request.attempts[number], now);
        if number + 1 == request.attempts.len() {
            let steps = u32::try_from(number).expect("attempts are limited");
            request.next_attempt_at = now + BACKOFF_STEP * steps;
        }
    }

    /// Marks the address of a failed or slow attempt as avoided. If the address has served another request meanwhile,
    /// the fault is behind the load balancer, and the address is not marked.
    fn mark_suspect(&mut self, attempt: Attempt, now: Duration) {
        let health = &mut self.addresses[attempt.address];
        if health.last_success <= Some(attempt.started) {
            health.avoided_until = Some(now + AVOID_DURATION);
        }
    }

    fn start(&mut self, request: &mut Request, reason: Reason, now: Duration) -> Step {
        let address = self.choose(request, now);
        self.picks += 1;
        let health = &mut self.addresses[address];
        health.last_pick = self.picks;
        let is_probe = health.avoided_until.is_some_and(|until| until <= now);
        if is_probe {
            health.avoided_until = Some(now + AVOID_DURATION);
        }
        let start = Start {
            number: request.attempts.len(),
            address,
            reason,
            is_probe,
        };
        request.attempts.push(Attempt {
            address,
            started: now,
            is_open: true,
        });
        request.next_attempt_at = now + HEDGE_DELAY;
        Step::Start(start)
    }

    /// Prefers addresses that are not avoided, then those that the request has tried least. Healthy addresses are used
    /// round-robin; among avoided ones, the one with the latest success wins.
    fn choose(&self, request: &Request, now: Duration) -> usize {
        let rank = |address: &usize| {
            let health = &self.addresses[*address];
            let is_avoided = health.avoided_until.is_some_and(|until| now < until);
            let recency = Reverse(health.last_success.filter(|_| is_avoided));
            let attempts = request.attempts_on(*address);
            (is_avoided, attempts, recency, health.last_pick)
        };
        let best = (0..self.addresses.len()).min_by_key(rank);
        best.expect("a policy has at least one address")
    }
}

#[cfg(test)]
mod tests;
