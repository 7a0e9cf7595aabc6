//! Reads a statement group: first the versions of a request's dependencies, then the result under their digest.

mod batch;
mod metrics;
mod query;

use bytes::{Buf, Bytes};
use tokio::time::Instant;

pub(super) use self::metrics::StatementMetrics;
use self::metrics::{Reason, ResultLabel};
use super::{FillMode, RequestContext, Routed, Router, near_cache_key};
use crate::route::{ReadMode, RouteError, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::local::{StatementEntry, into_reply};
use gcache_rpc::proto::{Answer, Detail, Role, Status, Via};
use gcache_rpc::wire::Reply;
use gcache_sql::TextRead;
use gcache_sql::matching::request::{Request, RequestError};
use gcache_sql::model::keys::{Format, ResultKey, Stamp, cached_hash};
use gcache_sql::model::versions::{RESULT_HEADER_BYTES, Version, Versions};
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::Millis;

/// How a client reads a statement.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    ByName,
    /// `GCACHE.QUERY`, with the end of its `WAIT`.
    ByText(Option<Instant>),
}

/// One read of a statement.
struct StatementRead<'a> {
    router: &'a Router,
    group: &'a CacheGroup,
    mode: ReadMode,
    format: Format,
    ctx: RequestContext<'a>,
    /// Replaces the deadline in `ctx` for the result.
    wait_until: Option<Instant>,
}

impl Router {
    /// The key, as in a read by name, of the statement that `read` matches. Counts a mismatch, which
    /// includes a read that is `None` because it is not UTF-8.
    pub(crate) fn match_statement(
        &self,
        group: &CacheGroup,
        read: Option<TextRead<'_>>,
    ) -> Option<Bytes> {
        let (Some(statements), Some(derivation)) = (group.statements(), &group.derivation) else {
            self.metrics
                .statements
                .count(group, ResultLabel::Uncached(Reason::Starting));
            return None;
        };
        let key = read.and_then(|read| statements.key_of(derivation, read));
        if key.is_none() {
            self.metrics.statements.count(group, ResultLabel::Unmatched);
            if let Some(read) = read.filter(|_| statements.learning().is_some()) {
                (self.offers).unmatched(
                    group.id,
                    (statements, derivation),
                    read.sql,
                    self.clock.now(),
                );
            }
        }
        key.map(Bytes::from)
    }

    /// Records that a client uses a statement, which may be a learned one.
    pub(crate) fn record_use(&self, group: &CacheGroup, name: &str) {
        if group.learned.is_some() {
            self.offers.read(group.id, name, self.clock.now());
        }
    }

    /// Reads a statement's result by its name and arguments, under one permit. In a read by text, a result that is
    /// invalid or declined is absent, because the client can query the database itself. Cancel-safe.
    pub(crate) async fn read_statement(
        &self,
        (mode, group): (ReadMode, &CacheGroup),
        key: &[u8],
        access: Access,
        ctx: RequestContext<'_>,
        when_full: WhenFull,
    ) -> Result<Routed, RouteError> {
        let (format, wait_until) = match access {
            Access::ByName => (Format::Objects, None),
            Access::ByText(wait_until) => (Format::Table, wait_until),
        };
        let read = StatementRead {
            router: self,
            group,
            mode,
            format,
            ctx,
            wait_until,
        };
        let outcome = read.run(key, when_full).await.map(|(served, routed)| {
            let null = (format == Format::Table).then(|| read.decline(&routed));
            match null.flatten() {
                Some(null) => (served.declined(&routed), null),
                None => (served, routed),
            }
        });
        let (served, result) = match outcome {
            Ok((served, mut routed)) => {
                let value = &mut routed.reply.value;
                value.advance(RESULT_HEADER_BYTES.min(value.len()));
                routed.content_hash = None;
                let is_ok = matches!(
                    routed.reply.answer.status(),
                    Status::Ok | Status::Absent | Status::NotCached
                );
                (if is_ok { served } else { ResultLabel::Failed }, Ok(routed))
            }
            Err(error) => (ResultLabel::Failed, Err(error)),
        };
        // A hook repeats a prefetch that has missed as an ordinary read.
        if !matches!(served, ResultLabel::Uncached(_)) || !mode.is_cached_only() {
            self.metrics.statements.count(group, served);
        }
        result
    }
}

impl StatementRead<'_> {
    async fn run(
        &self,
        key: &[u8],
        when_full: WhenFull,
    ) -> Result<(ResultLabel, Routed), RouteError> {
        let (router, group) = (self.router, self.group);
        let statements = group.statements().expect("the group has statements");
        let mut request = Request::parse(statements, group.derivation.as_deref(), key);
        if self.format == Format::Objects {
            request = request.and_then(Request::require_plain);
        }
        let request = match request {
            Ok(request) => request,
            Err(RequestError::BadKey(message)) => {
                return Ok((ResultLabel::Failed, local(Status::BadKey, message)));
            }
            Err(RequestError::Refused(message)) => {
                return Ok((ResultLabel::Failed, local(Status::BadStatement, message)));
            }
        };
        let _permit = match router.gate.try_acquire(group.id, 1, when_full) {
            Ok(permit) => permit,
            Err(full) => {
                router
                    .gate
                    .wait_or_refuse(group, full, when_full, self.ctx.0)
                    .await?
            }
        };
        let started_at = router.clock.now();
        router.record_use(group, request.name);
        let (served, routed) = match self.cached(&request).await? {
            Some(routed) if matches!(routed.reply.answer.via(), Via::Hit | Via::Stale) => {
                (ResultLabel::Hit, routed)
            }
            Some(routed) => (ResultLabel::Load, routed),
            None if self.format == Format::Table || self.mode.is_cached_only() => {
                return Ok((
                    ResultLabel::Uncached(self.uncached_reason(&request)),
                    local(Status::NotCached, String::new()),
                ));
            }
            None => (
                ResultLabel::Uncached(self.uncached_reason(&request)),
                self.entry(ReadMode::BYPASS, &self.result_key(&request, None))
                    .await?,
            ),
        };
        // A long wait for a report says nothing about when other clients should retry.
        if self.wait_until.is_none() {
            router.record_load_time(group, &routed.reply.answer, started_at);
        }
        if routed.reply.answer.detail() == Detail::Hot {
            router.count_local_hits(1);
            router.metrics.statements.count_near_hit(group);
        }
        Ok((served, routed))
    }

    /// Why [`cached`](Self::cached) has returned `None`.
    fn uncached_reason(&self, request: &Request<'_>) -> Reason {
        if !self.mode.allows_cached() {
            Reason::Bypass
        } else if request.id().is_none() {
            Reason::Starting
        } else if self.format == Format::Objects && self.version_keys(request).is_none() {
            Reason::Arguments
        } else {
            Reason::Unverified
        }
    }

    /// Returns the result or an error response, or `None` if no stored versions vouch for a result.
    async fn cached(&self, request: &Request<'_>) -> Result<Option<Routed>, RouteError> {
        let Some((derivation, keys)) = self.version_keys(request) else {
            // With an ID, the cause lies in the arguments and will last.
            let is_refused = self.format == Format::Table && request.id().is_some();
            return Ok(is_refused.then(|| local(Status::BadKey, String::new())));
        };
        let replies = self.versions(&keys).await?;
        let (mut versions, mut mark) = (Versions::default(), Detail::None);
        for routed in replies {
            let response = &routed.reply.answer;
            match (response.status(), Version::decode(&routed.reply.value)) {
                // No commit deletes a version that was not stored, and no other read would find its result.
                (Status::Ok, Some(version)) if response.stored || response.via() == Via::Hit => {
                    versions.add(version)
                }
                (Status::NotCached, _) if self.is_probe() => {
                    return Box::pin(self.find_load(request, derivation))
                        .await
                        .map(Some);
                }
                (Status::Ok | Status::Absent | Status::NotCached, _) => return Ok(None),
                _ => return Ok(Some(routed)),
            }
            mark = worse(mark, response.detail());
            if routed.role != Role::Owner {
                mark = worse(mark, Detail::Standby);
            }
        }
        let mode = match (self.mode, mark) {
            (ReadMode::Normal | ReadMode::Unmarked, Detail::Behind) => ReadMode::Behind,
            _ => self.mode,
        };
        let stamp = Stamp {
            derivation,
            digest: versions.digest(),
        };
        let mut result = match self.format {
            Format::Table => self.query_result(mode, request, stamp).await?,
            Format::Objects => {
                self.entry(mode, &self.result_key(request, Some(stamp)))
                    .await?
            }
        };
        let response = &mut result.reply.answer;
        mark = worse(response.detail(), mark);
        match response.status() {
            // A node also refuses the key if its session has other settings. An invalid argument fails again uncached.
            Status::NotCached | Status::BadKey if self.format == Format::Objects => {
                return Ok(None);
            }
            // `CACHED` refreshes nothing, and its reply may have no place for the mark.
            Status::Ok
                if mark == Detail::Behind
                    && mode == ReadMode::CachedOnly
                    && self.format == Format::Table =>
            {
                return Ok(None);
            }
            Status::Ok if mark != Detail::Behind && !versions.vouch_for(&result.reply.value) => {
                return Ok(None);
            }
            Status::Ok => response.detail = mark as i32,
            _ => {}
        }
        Ok(Some(result))
    }

    /// Reads the versions in order. Those that this process has need no future.
    async fn versions(&self, keys: &[Bytes]) -> Result<Vec<Routed>, RouteError> {
        let mut replies = Vec::with_capacity(keys.len());
        replies.extend(keys.iter().map_while(|key| self.local_hit(self.mode, key)));
        match &keys[replies.len()..] {
            [] => {}
            [key] => replies.push(self.entry(self.mode, key).await?),
            keys => replies.extend(Box::pin(self.entries(keys)).await?),
        }
        Ok(replies)
    }

    /// Reads an entry from the node of this process, without a message. A traced read needs the node's span.
    fn local_hit(&self, mode: ReadMode, key: &[u8]) -> Option<Routed> {
        let after = match mode {
            _ if self.ctx.1.is_traced() => return None,
            ReadMode::Normal | ReadMode::Unmarked | ReadMode::CachedOnly => None,
            ReadMode::After { after, .. } => Some(after),
            ReadMode::Behind | ReadMode::Reload | ReadMode::Bypass { .. } => return None,
        };
        let routing = self.router.routing();
        let hit = routing.local()?.1.serve_statement_hit(StatementEntry {
            cluster: routing.view.cluster(),
            epoch: routing.view.epoch(),
            group: self.group.id,
            key,
            after,
        })?;
        Some(Routed::new(into_reply(hit), Role::Owner))
    }

    /// Reads an entry from the near cache, or returns how to fill it. A result needs the token too, because its owner may
    /// have withdrawn the statement.
    fn near_hit(
        &self,
        mode: ReadMode,
        key: &[u8],
        hash: KeyHash,
        now: Millis,
    ) -> Result<Routed, FillMode> {
        if !self.router.caches_entries(mode, self.group) || key.len() > MAX_KEY_BYTES {
            return Err(FillMode::None);
        }
        (self.router).read_locally(mode, &near_cache_key(self.group, key, hash), now)
    }

    /// The derivation and version keys of a request, if this read can use them.
    fn version_keys(&self, request: &Request<'_>) -> Option<(u64, Vec<Bytes>)> {
        let versions = request.version_keys()?;
        self.mode
            .allows_cached()
            .then_some((versions.id, versions.keys))
    }

    fn result_key(&self, request: &Request<'_>, stamp: Option<Stamp>) -> Bytes {
        ResultKey {
            format: self.format,
            stamp,
            request: &request.key,
        }
        .encode()
    }

    fn entry(
        &self,
        mode: ReadMode,
        key: &Bytes,
    ) -> impl Future<Output = Result<Routed, RouteError>> {
        self.entry_until(mode, key, self.ctx.0)
    }

    /// Reads a version or a result, from this process, from the near cache or with failover.
    async fn entry_until(
        &self,
        mode: ReadMode,
        key: &Bytes,
        deadline: Instant,
    ) -> Result<Routed, RouteError> {
        if let Some(routed) = self.local_hit(mode, key) {
            return Ok(routed);
        }
        let (router, group) = (self.router, self.group);
        let (hash, now) = (cached_hash(group.id, key), router.clock.now());
        let fill_mode = match self.near_hit(mode, key, hash, now) {
            Ok(routed) => return Ok(routed),
            Err(fill_mode) => fill_mode,
        };
        router.budget.first_attempt(now);
        let find = || {
            router.find(
                (mode, group),
                (key, hash, fill_mode),
                (deadline, self.ctx.1),
            )
        };
        let routed = find().await;
        // `WAIT` is for a load. Without one, its client is better served by the database.
        if self.wait_until.is_none() && router.holds(&routed) {
            return Box::pin(router.hold(routed, deadline, find)).await;
        }
        routed
    }
}

/// The mark that allows the older value, or else the first.
fn worse(first: Detail, second: Detail) -> Detail {
    let rank = |mark| match mark {
        Detail::None | Detail::Peek | Detail::Hot => 0,
        Detail::Standby => 1,
        Detail::Isolated => 2,
        Detail::Behind => 3,
        Detail::Replica => 4,
    };
    if rank(second) > rank(first) {
        second
    } else {
        first
    }
}

/// A response that the frontend makes itself.
pub(crate) fn local(status: Status, message: String) -> Routed {
    let answer = Answer {
        status: status.into(),
        via: Via::Miss.into(),
        message,
        ..Answer::default()
    };
    Routed::new(
        Reply {
            answer,
            value: Bytes::new(),
        },
        Role::Owner,
    )
}
