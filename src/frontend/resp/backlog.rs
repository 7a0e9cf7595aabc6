//! A connection's unsent replies, counted against `frontend.max_unread`.
//!
//! Most replies are written by the wake-up that produces them. So the first 64 KiB are counted only if they remain when
//! the connection waits again, and a hit takes no process-wide lock.

use super::output::Output;
use super::window::{BACKLOG_MIN_BYTES, backlog_limit};
use crate::frontend::unread::Reservation;

pub(super) struct Backlog {
    /// Encoded replies, in order.
    pub(super) output: Output,
    /// Bytes of values and replies that wait for earlier replies.
    held: usize,
    reservation: Reservation,
    /// What was counted last did not fit.
    is_over_budget: bool,
    /// The connection's limit, if this wake-up has needed it.
    limit: Option<usize>,
}

impl Backlog {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self {
            output: Output::default(),
            held: 0,
            reservation,
            is_over_budget: false,
            limit: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.held + self.output.len()
    }

    /// Whether `bytes` more are within the connection's limit.
    pub(super) fn has_room(&mut self, bytes: usize) -> bool {
        let wanted = self.len() + bytes;
        let limit = || backlog_limit(self.reservation.available());
        wanted <= BACKLOG_MIN_BYTES || wanted <= *self.limit.get_or_insert_with(limit)
    }

    /// Counts `bytes` until they are [released](Self::release), if they fit in `frontend.max_unread`. `is_next` says that
    /// they belong to the reply that the client waits for, which may exceed the limit if no other response is counted.
    pub(super) fn try_hold(&mut self, bytes: usize, is_next: bool) -> bool {
        let wanted = (self.len() + bytes) as u64;
        let uncounted = BACKLOG_MIN_BYTES * usize::from(!self.is_over_budget);
        let fits = wanted <= self.reservation.bytes() + uncounted as u64
            || self.reservation.try_resize(wanted, is_next);
        if fits {
            self.hold(bytes);
        }
        fits
    }

    /// Counts a short reply, which a client is owed even if it does not fit.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.held += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
    }

    /// Brings the reservation up to date. Call it at the end of each wake-up.
    pub(super) fn settle(&mut self) {
        self.limit = None;
        let bytes = self.len() as u64;
        if bytes != self.reservation.bytes() {
            self.is_over_budget = !self.reservation.force_resize(bytes);
        }
    }
}
