//! Write coalescing: delays replies briefly, so that pipelined commands share one write.
//!
//! The commands of a pipeline finish at different times, in the near cache or on different nodes. Each extra write costs
//! more than several hits, and wakes a client that usually needs all the replies.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum delay of a reply, measured from its command's arrival. It covers a hit on a busy node, but not a slow
/// miss.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// Output of this size is written without delay.
const OUTPUT_MAX_BYTES: usize = 16 << 10;

/// A connection's unsent replies, and the next unfinished command. An arrival time is `None` for a command without
/// keys.
#[derive(Clone, Copy)]
pub(super) struct Unsent {
    pub(super) bytes: usize,
    /// When the command of the first reply arrived.
    pub(super) first_arrival: Option<Instant>,
    /// When the first unfinished command arrived, if there is one that replies may wait for.
    pub(super) next_arrival: Option<Instant>,
}

impl Unsent {
    /// Returns the time until which the write is delayed, or `None` if the replies must be written now.
    #[inline]
    pub(super) fn held_until(self, now: Instant) -> Option<Instant> {
        let arrival = self.next_arrival?;
        let is_held = self.first_arrival == Some(arrival) && self.bytes < OUTPUT_MAX_BYTES;
        Some(arrival + DELAY_MAX).filter(|until| is_held && now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_replies_wait_briefly_and_only_for_commands_that_arrived_with_them() {
        let (now, step) = (Instant::now(), Duration::from_micros(1));
        let held = Unsent {
            bytes: 100,
            first_arrival: Some(now),
            next_arrival: Some(now),
        };
        assert_eq!(held.held_until(now + step), Some(now + DELAY_MAX));
        assert_eq!(held.held_until(now + DELAY_MAX), None);
        let changes: [fn(&mut Unsent); 4] = [
            |unsent| unsent.bytes = OUTPUT_MAX_BYTES,
            |unsent| unsent.first_arrival = None,
            |unsent| unsent.next_arrival = None,
            |unsent| {
                unsent.next_arrival = unsent.first_arrival.map(|at| at + Duration::from_nanos(1))
            },
        ];
        for change in changes {
            let mut unsent = held;
            change(&mut unsent);
            assert_eq!(unsent.held_until(now + step), None);
        }
    }
}
