//! Collects the per-key results of an in-flight command, and encodes its reply. Pure.

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::StatusCode;

use super::command::Verb;
use super::errors::ErrorReply;
use super::order::Ticket;
use super::output::{self, Output, Version};
use super::query::{ColumnsId, append_advice};
use crate::request::{Op, Outcome, cache_status};
use crate::route::{ReadMode, Routed};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::{Status, Via};

/// One key of a command.
pub(super) struct Slot {
    /// The sequence number of its command.
    pub(super) command: u64,
    pub(super) group: Arc<CacheGroup>,
    pub(super) key: Bytes,
    /// Set from the key's admission until it has a result.
    pub(super) ticket: Option<Ticket>,
    pub(super) expected_bytes: usize,
    /// Whether the key is being read again, because its value was larger than expected and was dropped.
    pub(super) is_repeated: bool,
    /// The node's response to a successful read: a value, an absent row or, for a TTL query, no fresh entry.
    pub(super) response: Option<Routed>,
}

impl Slot {
    pub(super) fn new(command: u64, group: Arc<CacheGroup>, key: Bytes) -> Self {
        Self {
            command,
            group,
            key,
            ticket: None,
            expected_bytes: 0,
            is_repeated: false,
            response: None,
        }
    }

    /// The key in client notation, `group:key`.
    pub(super) fn name(&self) -> Vec<u8> {
        [self.group.name.as_bytes(), b":", &self.key].concat()
    }

    /// The `Cache-Status` of its response, if it has one.
    pub(super) fn cache_status(&self) -> BytesMut {
        let mut text = BytesMut::new();
        if let Some(routed) = &self.response {
            cache_status(&routed.reply.answer, routed.role, &mut text);
        }
        text
    }

    /// The response, if the row exists.
    pub(super) fn row(&self) -> Option<&Routed> {
        let response = self.response.as_ref();
        response.filter(|routed| routed.reply.answer.status() == Status::Ok)
    }

    /// The remaining freshness in milliseconds, if a row is cached.
    fn ttl_ms(&self) -> Option<i64> {
        let response = &self.response.as_ref()?.reply.answer;
        match (response.status(), response.via()) {
            (Status::Ok, _) => Some(response.ttl_ms.max(0)),
            (Status::NotCached, Via::Stale) => Some(0),
            _ => None,
        }
    }

    /// Encodes the value or null, and drops the value.
    fn take_value(&mut self, version: Version, output: &mut Output) {
        let is_row = self.row().is_some();
        match &mut self.response {
            Some(routed) if is_row => output.value(std::mem::take(&mut routed.reply.value)),
            _ => output::null(output.tail(), version),
        }
    }
}

/// The progress of a command with keys.
pub(super) struct Progress {
    pub(super) verb: Verb,
    pub(super) mode: ReadMode,
    /// A query's `WAIT`.
    pub(super) wait_ms: Option<NonZeroU16>,
    /// A query's `COLUMNS`.
    pub(super) known_columns: Option<ColumnsId>,
    /// The connection's version when the command arrived.
    pub(super) version: Version,
    pub(super) keys: usize,
    /// The number of pending keys.
    pub(super) pending: usize,
    /// The size of the values that its slots hold.
    pub(super) value_bytes: usize,
    pub(super) outcome: Outcome,
    /// One key's failure. It fails the whole command, because clients would treat an error inside an array as a value.
    pub(super) failure: Option<ErrorReply>,
}

impl Progress {
    pub(super) fn new(verb: Verb, mode: ReadMode, version: Version, keys: usize) -> Self {
        Self {
            verb,
            mode,
            wait_ms: None,
            known_columns: None,
            version,
            keys,
            pending: keys,
            value_bytes: 0,
            outcome: Outcome::Ok,
            failure: None,
        }
    }

    /// Records that a key's operation has completed.
    pub(super) fn complete(&mut self, outcome: Outcome) {
        self.pending -= 1;
        self.outcome = match op(self.verb, self.keys) {
            Op::Get => outcome,
            _ => self.outcome.with_key(outcome),
        };
    }

    /// Whether a key's failure with `status` becomes the command's error. A retryable invalidation failure must not be
    /// hidden by another key's permanent error.
    pub(super) fn reports(&self, status: StatusCode) -> bool {
        self.failure.as_ref().is_none_or(|failure| {
            self.verb.is_invalidation()
                && failure.status.is_client_error()
                && status.is_server_error()
        })
    }

    /// Encodes the reply. Every key must have its result.
    pub(super) fn encode<'a>(
        &self,
        slots: impl Iterator<Item = &'a mut Slot>,
        output: &mut Output,
    ) {
        if let Some(failure) = &self.failure {
            return output.tail().extend_from_slice(failure.as_bytes());
        }
        match self.verb {
            Verb::Get | Verb::Query | Verb::Sync | Verb::Feed => {
                slots.for_each(|slot| slot.take_value(self.version, output))
            }
            Verb::MultiGet => {
                output::array(output.tail(), self.keys);
                slots.for_each(|slot| slot.take_value(self.version, output));
            }
            Verb::GetWithStatus | Verb::QueryWithStatus => slots.for_each(|slot| {
                let response = slot.response.as_ref();
                let age_ms = response.map_or(0, |routed| routed.reply.answer.age_ms);
                let mut status = slot.cache_status();
                if let Some(routed) = response.filter(|_| self.wait_ms.is_some()) {
                    append_advice(routed.advice, &mut status);
                }
                if let (Some(known), Some(routed)) = (self.known_columns, &mut slot.response) {
                    known.omit_from(&mut routed.reply.value, &mut status);
                }
                output::array(output.tail(), 3);
                slot.take_value(self.version, output);
                output::bulk(output.tail(), &status);
                output::integer(output.tail(), age_ms / 1000);
            }),
            Verb::Exists => {
                let rows = slots.filter(|slot| slot.row().is_some());
                output::integer(output.tail(), rows.count());
            }
            Verb::Ttl | Verb::PreciseTtl => slots.for_each(|slot| {
                let unit_ms = if self.verb == Verb::Ttl { 1000 } else { 1 };
                let ttl = slot.ttl_ms().map_or(-2, |ttl_ms| ttl_ms / unit_ms);
                output::integer(output.tail(), ttl);
            }),
            Verb::Delete | Verb::Unlink | Verb::Expire => output::integer(output.tail(), self.keys),
        }
    }
}

/// Returns the `op` metric label of a command with this number of keys.
pub(super) fn op(verb: Verb, keys: usize) -> Op {
    match verb {
        Verb::Get
        | Verb::GetWithStatus
        | Verb::Ttl
        | Verb::PreciseTtl
        | Verb::Query
        | Verb::QueryWithStatus => Op::Get,
        Verb::MultiGet | Verb::Exists => Op::GetMany,
        Verb::Sync | Verb::Feed => Op::Other,
        _ if keys > 1 => Op::DeleteMany,
        Verb::Delete | Verb::Unlink => Op::Delete,
        Verb::Expire => Op::Expire,
    }
}
