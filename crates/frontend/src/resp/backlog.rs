//! A connection's unsent replies, counted against `frontend.max_unread`.
//!
//! Most replies are written in the same poll that produces them. The first 64 KiB are therefore counted only if they
//! are still unsent when the task yields, so that a hit takes no process-wide lock.

use super::output::Output;
use super::window::{BACKLOG_MIN_BYTES, backlog_limit};
use crate::response_budget::Reservation;

/// Values of this size may be in flight without a reservation.
const UNRESERVED_BYTES: usize = 256 << 10;

/// A connection may reserve 1/N of the unused budget for size estimates.
const ESTIMATE_DIVISOR: u64 = 2;

pub(super) struct Backlog {
    /// Encoded replies, in order.
    pub(super) output: Output,
    /// Bytes of values and replies that wait for earlier replies.
    held_bytes: usize,
    reservation: Reservation,
    /// The last resize of the reservation exceeded the budget.
    is_over_budget: bool,
    /// The connection's backlog limit, computed lazily once per poll.
    limit: Option<usize>,
    /// The limit on in-flight value bytes, also computed lazily.
    expected_limit: Option<u64>,
}

impl Backlog {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self {
            output: Output::default(),
            held_bytes: 0,
            reservation,
            is_over_budget: false,
            limit: None,
            expected_limit: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.held_bytes + self.output.len()
    }

    /// Whether another `bytes` would be within the connection's limit.
    pub(super) fn has_capacity(&mut self, bytes: usize) -> bool {
        let total_bytes = self.len() + bytes;
        let limit = || backlog_limit(self.reservation.available());
        total_bytes <= BACKLOG_MIN_BYTES || total_bytes <= *self.limit.get_or_insert_with(limit)
    }

    /// Whether values with a total size of `bytes` may be in flight. They pass through the pipelines' receive buffers,
    /// which are not counted, so all connections together may request no more than would fit in `frontend.max_unread`.
    pub(super) fn may_expect(&mut self, bytes: usize) -> bool {
        let limit = || self.reservation.available_for_estimates() / ESTIMATE_DIVISOR;
        bytes <= UNRESERVED_BYTES || bytes as u64 <= *self.expected_limit.get_or_insert_with(limit)
    }

    /// Counts `bytes` until they are [released](Self::release), if they fit in `frontend.max_unread`. If `is_next`,
    /// they belong to the next reply to send, which may exceed the limit if no other response is counted.
    pub(super) fn try_hold(&mut self, bytes: usize, is_next: bool) -> bool {
        let total_bytes = (self.len() + bytes) as u64;
        let uncounted = BACKLOG_MIN_BYTES * usize::from(!self.is_over_budget);
        let fits = total_bytes <= self.reservation.bytes() + uncounted as u64
            || self.reservation.try_resize(total_bytes, is_next);
        if fits {
            self.hold(bytes);
        }
        fits
    }

    /// Counts a short reply, which must be sent even if it exceeds the budget.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
    }

    /// Updates the reservation, including the `expected_bytes` of the values in flight. Call it at the end of each
    /// poll.
    pub(super) fn settle(&mut self, expected_bytes: usize) {
        let bytes = self.len() as u64;
        let is_reserved = expected_bytes > UNRESERVED_BYTES
            && self.may_expect(expected_bytes)
            && self
                .reservation
                .try_resize(bytes + expected_bytes as u64, false);
        (self.limit, self.expected_limit) = (None, None);
        if is_reserved {
            self.is_over_budget = false;
            return;
        }
        if bytes != self.reservation.bytes() {
            self.is_over_budget = !self.reservation.force_resize(bytes);
        }
    }
}
