//! Records a connection's commands in the metrics, the access log and traces.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http::StatusCode;
use tokio::time::Instant;

use super::command::{KeyCommand, split_key};
use super::errors::ErrorReply;
use super::reply::{Progress, Slot, op};
use crate::request::{Core, LogLine, Op, Outcome, RequestLabels, finish_span};
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::trace::Span;

/// The logged name of a command without keys. The real name is untrusted client input.
const OTHER: &str = "other";

/// The context that is captured when a command starts.
pub(super) struct CommandContext<'a> {
    pub(super) at: Instant,
    /// The name of the command's token, if a token was required.
    pub(super) token: Option<&'a str>,
    /// The command's span if it is traced, shared with the futures of its keys.
    pub(super) span: Option<Arc<Span>>,
}

#[derive(Clone, Copy)]
pub(super) struct Recorder<'a> {
    pub(super) core: &'a Core,
    pub(super) client: Option<SocketAddr>,
}

impl<'a> Recorder<'a> {
    pub(super) fn start(self, token: Option<&'a str>, at: Instant) -> CommandContext<'a> {
        let tracer = &self.core.tracer;
        let span = tracer.is_on().then(|| tracer.request(None));
        let span = span.filter(Span::is_traced).map(Arc::new);
        CommandContext { at, token, span }
    }

    /// Records a command without keys that succeeded.
    pub(super) fn other(self, bytes: usize) {
        let line = self.line(OTHER, StatusCode::OK, bytes);
        self.immediate(Op::Other, Outcome::Ok, &line);
    }

    /// Records a command that was rejected before any key started.
    pub(super) fn rejected(self, command: Option<KeyCommand<'_>>, error: &ErrorReply) {
        let method = command.map_or(OTHER, |command| command.verb.name());
        let mut line = self.line(method, error.status, error.as_bytes().len());
        if let Some((group, key)) = command.and_then(|command| split_key(command.keys.at(0))) {
            line.group = str::from_utf8(group).ok();
            line.key = (line.group.is_some_and(|it| !self.core.may_be_secret(it))).then_some(key);
        }
        let op = command.map_or(Op::Other, |command| op(command.verb, command.keys.len()));
        self.immediate(op, error.outcome(), &line);
    }

    fn immediate(self, op: Op, outcome: Outcome, line: &LogLine<'_>) {
        let group = None;
        let labels = RequestLabels { op, outcome, group };
        self.core
            .count(&labels, line.status, line.bytes, line.elapsed);
        if self.core.log.wants(line.status) {
            self.core.log.write_resp(line);
        }
    }

    /// Records a command whose reply of `bytes` has been encoded. The log names only its `first` key.
    pub(super) fn finished(
        self,
        progress: &Progress,
        context: CommandContext<'_>,
        first: Slot,
        bytes: usize,
        now: Instant,
    ) {
        let op = op(progress.verb, progress.keys);
        let status = match &progress.failure {
            Some(failure) => failure.status,
            None if op == Op::Get && first.row().is_none() => StatusCode::NOT_FOUND,
            None => StatusCode::OK,
        };
        let elapsed = now.saturating_duration_since(context.at);
        if self.core.log.wants(status.as_u16()) {
            let is_single = progress.keys == 1;
            let cache = if is_single {
                first.cache_status()
            } else {
                BytesMut::new()
            };
            self.core.log.write_resp(&LogLine {
                group: Some(&first.group.name),
                // Arguments may be secrets.
                key: if progress.verb.is_query() || first.group.definition.has_token() {
                    first.key.split(|byte| *byte == b'/').next()
                } else {
                    is_single.then_some(&first.key[..])
                },
                elapsed,
                cache: str::from_utf8(&cache).unwrap_or_default(),
                token: context.token,
                ..self.line(progress.verb.name(), status, bytes)
            });
        }
        let (outcome, group) = (progress.outcome, (op == Op::Get).then_some(first.group));
        let labels = RequestLabels { op, outcome, group };
        self.core
            .count(&labels, status.as_u16(), bytes as u64, elapsed);
        if let Some(mut span) = context.span.and_then(Arc::into_inner) {
            finish_span(&mut span, progress.verb.name(), &labels, status.as_u16());
        }
    }

    fn line<'l>(self, method: &'l str, status: StatusCode, bytes: usize) -> LogLine<'l> {
        LogLine {
            method,
            group: None,
            key: None,
            status: status.as_u16(),
            bytes: bytes as u64,
            elapsed: Duration::ZERO,
            cache: "",
            client: self.client,
            token: None,
        }
    }
}

/// Batches metric updates for consecutive commands that were neither logged nor traced. Flushes on drop.
pub(super) struct Tally<'a> {
    core: &'a Core,
    run: Option<Run>,
}

struct Run {
    labels: RequestLabels,
    status: StatusCode,
    time: Range<Instant>,
    commands: u64,
    bytes: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(core: &'a Core) -> Self {
        Self { core, run: None }
    }

    /// Adds a command with a reply of `bytes`. `group` is set for a single-key read.
    #[inline]
    pub(super) fn add(
        &mut self,
        op: Op,
        outcome: Outcome,
        status: StatusCode,
        group: Option<&Arc<CacheGroup>>,
        time: Range<Instant>,
        bytes: usize,
    ) {
        if let Some(run) = &mut self.run
            && (run.labels.op, run.labels.outcome, run.status) == (op, outcome, status)
            && run.labels.group.as_ref().map(Arc::as_ptr) == group.map(Arc::as_ptr)
            && run.time == time
        {
            run.commands += 1;
            run.bytes += bytes as u64;
            return;
        }
        self.flush();
        let group = group.cloned();
        self.run = Some(Run {
            labels: RequestLabels { op, outcome, group },
            status,
            time,
            commands: 1,
            bytes: bytes as u64,
        });
    }

    fn flush(&mut self) {
        if let Some(run) = self.run.take() {
            let elapsed = run.time.end.saturating_duration_since(run.time.start);
            let (metrics, status) = (&self.core.metrics, run.status.as_u16());
            metrics.count_many(run.commands, &run.labels, status, run.bytes, elapsed);
        }
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}
