//! The steps that only `GCACHE.QUERY` has. Its client can query the database itself, so a read may be declined.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{StatementRead, local};
use crate::payoff::{Advice, Outcome, Read, Skip};
use crate::route::{ReadMode, RouteError, Routed};
use gcache_rpc::proto::{Status, Via};
use gcache_runtime::task::spawn;
use gcache_runtime::trace::Span;
use gcache_sql::matching::request::Request;
use gcache_sql::model::keys::{Format, Stamp, cached_hash};

/// An origin timeout that comes sooner than this is that of a locked table.
const LOCK_TIMEOUT_MAX: Duration = Duration::from_millis(500);

impl StatementRead<'_> {
    /// Reads a result, and loads it only if that pays.
    pub(super) async fn query_result(
        &self,
        mode: ReadMode,
        request: &Request<'_>,
        stamp: Stamp,
    ) -> Result<Routed, RouteError> {
        let (router, started_at) = (self.router, Instant::now());
        let key = self.result_key(request, Some(stamp));
        let deadline = self.wait_until.unwrap_or(self.ctx.0);
        let seed = stamp.derivation ^ u64::from(self.group.id.0);
        let read = Read {
            statement: xxh3_64_with_seed(request.name.as_bytes(), seed),
            request: cached_hash(self.group.id, &key).0,
            digest: stamp.digest as u64,
            wait: deadline.saturating_duration_since(started_at),
            takes_advice: self.wait_until.is_some(),
        };
        // A result that is behind needs its refresh.
        let is_declined = !mode.is_cached_only() && mode != ReadMode::Behind && {
            let payoff = router.payoff.lock();
            !payoff.admits(&read, router.clock.now()) || payoff.is_slow_retry(&read)
        };
        let mode_now = if is_declined {
            mode.cached_only()
        } else {
            mode
        };
        let mut result = self.entry_until(mode_now, &key, deadline).await;
        let outcome = match &result {
            Ok(routed) if is_declined && routed.reply.answer.status() == Status::NotCached => {
                self.retry_if_due(mode, key, read);
                Some(Outcome::Declined)
            }
            result => self.outcome(result, &read, started_at),
        };
        if let Some(outcome) = outcome.filter(|_| !self.is_probe()) {
            let (mut payoff, now) = (router.payoff.lock(), router.clock.now());
            let advice = payoff.record(&read, outcome, now);
            if matches!(outcome, Outcome::Loaded { .. }) && payoff.needs_cost(&read, now) {
                router.cost_requests.add(self.group.id, request.name, &read);
            }
            if let Ok(routed) = &mut result {
                routed.advice = advice;
            }
        }
        result
    }

    /// Loads a result that has failed slowly, without its client. The task ends with the client's wait, or the frontend.
    fn retry_if_due(&self, mode: ReadMode, key: Bytes, read: Read) {
        {
            let (mut payoff, now) = (self.router.payoff.lock(), self.router.clock.now());
            if !(payoff.admits(&read, now) && payoff.is_slow_retry(&read)) {
                return;
            }
            payoff.begin_retry(&read, now);
        }
        let (router, group) = (self.router.clone(), self.group.clone());
        drop(spawn(async move {
            let (started_at, mut routing) = (Instant::now(), router.routing.clone());
            let deadline = started_at + read.wait;
            let retry = StatementRead {
                router: &router,
                group: &group,
                mode,
                format: Format::Table,
                ctx: (deadline, &Span::default()),
                wait_until: Some(deadline),
            };
            let result = tokio::select! {
                result = retry.entry(mode, &key) => result,
                () = async { while routing.changed().await.is_ok() {} } => return,
            };
            if let Some(outcome) = retry.outcome(&result, &read, started_at) {
                let now = router.clock.now();
                router.payoff.lock().record(&read, outcome, now);
            }
        }));
    }

    /// `None` if the response says nothing about the statement.
    fn outcome(
        &self,
        result: &Result<Routed, RouteError>,
        read: &Read,
        started_at: Instant,
    ) -> Option<Outcome> {
        let (routed, time) = match result {
            Ok(routed) => (routed, started_at.elapsed()),
            Err(RouteError::Deadline) => return Some(Outcome::TimedOut(read.wait)),
            Err(_) => return None,
        };
        let (response, bytes) = (&routed.reply.answer, routed.reply.value.len());
        Some(match response.status() {
            Status::Ok if matches!(response.via(), Via::Hit | Via::Stale) => Outcome::Hit,
            Status::Ok if bytes as u64 > self.group.definition.max_value_bytes => {
                Outcome::TooLarge(time)
            }
            Status::Ok if response.collapsed => Outcome::Joined(time),
            Status::Ok => Outcome::Loaded { time, bytes },
            Status::TooLarge => Outcome::TooLarge(time),
            Status::OriginTimeout if time < LOCK_TIMEOUT_MAX => return None,
            Status::OriginTimeout | Status::Deadline => Outcome::TimedOut(time),
            _ => return None,
        })
    }

    /// Whether this is a waiting client's question whether its load is still running.
    pub(super) fn is_probe(&self) -> bool {
        self.mode == ReadMode::CachedOnly && self.wait_until.is_some()
    }

    /// Asks for a load under any versions, because a commit may have deleted those under which it began.
    pub(super) async fn find_load(
        &self,
        request: &Request<'_>,
        derivation: u64,
    ) -> Result<Routed, RouteError> {
        let key = self.result_key(
            request,
            Some(Stamp {
                derivation,
                digest: 0,
            }),
        );
        let response = self.entry(ReadMode::CachedOnly, &key).await?.reply.answer;
        let mut routed = local(Status::NotCached, String::new());
        routed.reply.answer.collapsed = response.collapsed;
        routed.reply.answer.age_ms = response.age_ms;
        Ok(routed)
    }

    /// The null reply that replaces this response, if any.
    pub(super) fn decline(&self, routed: &Routed) -> Option<Routed> {
        let response = &routed.reply.answer;
        let skip = match response.status() {
            // Without `WAIT`, a client backs off only after an error.
            Status::Deadline | Status::Overloaded if self.wait_until.is_none() => return None,
            Status::BadKey | Status::TooLarge | Status::Overloaded => Skip::Arguments,
            Status::NotCached | Status::OriginTimeout | Status::Deadline => Skip::Briefly,
            _ => return None,
        };
        let mut null = local(Status::Absent, String::new());
        if !self.mode.is_cached_only() {
            null.advice = Advice {
                skip: routed.advice.skip.or(Some(skip)),
                ..Advice::default()
            };
        } else if self.is_probe() && response.collapsed {
            null.reply.answer.collapsed = true;
            null.advice.load_ms = Some(u16::try_from(response.age_ms).unwrap_or(u16::MAX));
        }
        Some(null)
    }
}
