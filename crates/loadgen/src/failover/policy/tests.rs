//! The failover policy against simulated balancers, in virtual time.

use std::collections::BTreeSet;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);
const LATENCY: Duration = Duration::from_millis(3);

/// The gap between requests at 500 requests/s.
const GAP: Duration = Duration::from_millis(2);

/// The simulated outcome of an attempt.
#[derive(Clone, Copy)]
enum Behavior {
    Respond(Duration),
    Fail,
    Hang,
}

const OK: Behavior = Behavior::Respond(LATENCY);

struct Pending {
    number: usize,
    ends: Duration,
    behavior: Behavior,
}

struct Trace {
    request: Request,
    open: Vec<Pending>,
    starts: Vec<Start>,
    ended: Duration,
    /// The attempt that got the response.
    winner: Option<usize>,
}

impl Trace {
    fn addresses(&self) -> Vec<usize> {
        self.starts.iter().map(|start| start.address).collect()
    }

    /// Advances the request to `now`. Returns the time of its next event, or `None` once it has ended.
    fn advance(
        &mut self,
        policy: &mut Policy,
        now: Duration,
        behavior_for: &mut impl FnMut(usize) -> Behavior,
    ) -> Option<Duration> {
        self.ended = now;
        for pending in self.open.extract_if(.., |pending| pending.ends <= now) {
            if matches!(pending.behavior, Behavior::Respond(_)) {
                policy.completed(&self.request, pending.number, now);
                self.winner = Some(pending.number);
                return None;
            }
            policy.failed(&mut self.request, pending.number, now);
        }
        loop {
            let start = match policy.step(&mut self.request, now) {
                Step::Start(start) => start,
                Step::Wait(until) => {
                    let ends = self.open.iter().map(|pending| pending.ends);
                    return Some(ends.fold(until, Duration::min));
                }
                Step::GiveUp | Step::TimeOut => return None,
            };
            let (number, behavior) = (start.number, behavior_for(start.address));
            let ends = match behavior {
                Behavior::Respond(latency) => now + latency,
                Behavior::Fail => now + LATENCY,
                Behavior::Hang => Duration::MAX,
            };
            self.open.push(Pending {
                number,
                ends,
                behavior,
            });
            self.starts.push(start);
        }
    }
}

/// Runs `requests` requests at 500 requests/s. `behavior_for` receives the address, the time and the request's index.
fn simulate(
    addresses: usize,
    requests: u32,
    mut behavior_for: impl FnMut(usize, Duration, usize) -> Behavior,
) -> Vec<Trace> {
    let mut policy = Policy::new(addresses);
    let mut events: BTreeSet<_> = (0..requests).map(|n| (GAP * n, n as usize)).collect();
    let mut traces = Vec::new();
    while let Some((now, index)) = events.pop_first() {
        if index == traces.len() {
            traces.push(Trace {
                request: policy.begin(now + TIMEOUT),
                open: Vec::new(),
                starts: Vec::new(),
                ended: now,
                winner: None,
            });
        }
        let mut behavior = |address| behavior_for(address, now, index);
        if let Some(next) = traces[index].advance(&mut policy, now, &mut behavior) {
            events.insert((next, index));
        }
    }
    traces
}

fn failures(traces: &[Trace]) -> usize {
    traces.iter().filter(|trace| trace.winner.is_none()).count()
}

#[test]
fn only_gateway_errors_are_retried() {
    let retried: Vec<_> = (100..600).filter(|status| is_retryable(*status)).collect();
    assert_eq!(retried, [502, 503, 504]);
}

#[test]
fn healthy_addresses_take_turns() {
    let traces = simulate(3, 6, |_, _, _| OK);
    let addresses: Vec<_> = traces.iter().flat_map(Trace::addresses).collect();
    assert_eq!(addresses, [0, 1, 2, 0, 1, 2]);
}

#[test]
fn a_failure_is_retried_at_once_and_silence_is_hedged_after_the_delay() {
    for (behavior, reason, delay) in [
        (Behavior::Fail, Reason::Retry, LATENCY),
        (Behavior::Hang, Reason::Hedge, HEDGE_DELAY),
    ] {
        let trace = simulate(2, 1, |address, _, _| [behavior, OK][address]).remove(0);
        assert_eq!(trace.addresses(), [0, 1]);
        assert_eq!(trace.starts[1].reason, reason);
        assert_eq!((trace.winner, trace.ended), (Some(1), delay + LATENCY));
    }
}

#[test]
fn a_slow_attempt_can_answer_after_later_ones_have_started() {
    for slow in [0, 1] {
        let mut behaviors = [Behavior::Hang; 3];
        behaviors[slow] = Behavior::Respond(TIMEOUT / 2);
        let trace = simulate(3, 1, |address, _, _| behaviors[address]).remove(0);
        assert_eq!(trace.addresses()[..3], [0, 1, 2]);
        assert_eq!(trace.winner, Some(slow));
    }
}

#[test]
fn a_request_ends_at_its_deadline_or_after_its_last_attempt() {
    let silent = simulate(1, 1, |_, _, _| Behavior::Hang).remove(0);
    assert_eq!((silent.winner, silent.ended), (None, TIMEOUT));
    let failing = simulate(1, 1, |_, _, _| Behavior::Fail).remove(0);
    assert_eq!((failing.winner, failing.starts.len()), (None, MAX_ATTEMPTS));
    assert!(failing.ended < TIMEOUT);
}

#[test]
fn a_lost_address_gets_one_probe_per_period_and_returns_when_it_answers() {
    let (detected, healed) = (HEDGE_DELAY * 2, AVOID_DURATION * 3 / 2);
    let mut probes = 0;
    let traces = simulate(3, 12_000, |address, now, _| {
        if address > 0 || now >= healed {
            return OK;
        }
        probes += usize::from(now > detected);
        Behavior::Hang
    });
    assert_eq!((failures(&traces), probes), (0, 1));
    let last = traces[traces.len() - 300..].iter();
    assert_eq!(last.filter(|trace| trace.addresses() == [0]).count(), 100);
}

#[test]
fn a_total_outage_at_most_doubles_the_load() {
    for behavior in [Behavior::Fail, Behavior::Hang] {
        let traces = simulate(3, 2000, |_, _, _| behavior);
        let attempts: usize = traces.iter().map(|trace| trace.starts.len()).sum();
        assert!(attempts <= 2 * 2000 + BUDGET_TOKENS as usize, "{attempts}");
        assert!(traces.iter().any(|trace| trace.request.was_denied));
    }
}

#[test]
fn hedges_of_slow_requests_leave_budget_for_retries() {
    let mut has_failed = BTreeSet::new();
    let traces = simulate(3, 3000, |_, _, index| match index % 3 {
        0 => Behavior::Respond(TIMEOUT / 2),
        1 if has_failed.insert(index) => Behavior::Fail,
        _ => OK,
    });
    assert!(traces.iter().any(|trace| trace.request.was_denied));
    assert_eq!(failures(&traces), 0);
}

/// Returns the failures among 10,000 requests. One balancer is lost after 1 s. For 12 s the others route a share of
/// the attempts to the lost frontend, and for 2 s a third of the keys wait for their node's standby.
fn zone_failures(balancer: Behavior, frontend: Behavior, frontends: u32) -> usize {
    let lost = Duration::from_secs(1);
    let (standby, removed) = (lost * 3, lost * 13);
    let mut random = fastrand::Rng::with_seed(1);
    failures(&simulate(3, 10_000, |address, now, index| {
        if now < lost {
            OK
        } else if address == 0 {
            balancer
        } else if now < removed && random.u32(..frontends) == 0 {
            frontend
        } else if index % 3 == 0 {
            Behavior::Respond(standby.saturating_sub(now) + LATENCY)
        } else {
            OK
        }
    }))
}

#[test]
fn losing_one_frontend_of_three_with_its_balancer_fails_at_most_one_request_in_ten_thousand() {
    for balancer in [Behavior::Hang, Behavior::Fail] {
        for frontend in [Behavior::Hang, Behavior::Fail] {
            let failed = zone_failures(balancer, frontend, 3);
            assert!(failed <= 1, "{failed} failures");
        }
    }
}

/// With half of all attempts lost, failover needs more than the retry budget.
#[test]
fn losing_one_frontend_of_two_with_its_balancer_fails_up_to_two_percent() {
    for (frontend, allowed) in [(Behavior::Hang, 20), (Behavior::Fail, 200)] {
        let failed = zone_failures(Behavior::Hang, frontend, 2);
        assert!(failed <= allowed, "{failed} failures");
    }
}
