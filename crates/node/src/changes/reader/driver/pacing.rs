//! Decides when the reader leaves its stream unread until the next probe. Pure.
//!
//! A commit is not invalidated before a probe has shown it, so reading all of a probe's commits at once delays nothing.

/// With this many events between two probes, a pause could fill the socket's buffers and stall the WAL sender.
const MAX_EVENTS: usize = 1_024;

/// The events since the last probe began, and before it.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    current: usize,
    previous: usize,
}

impl Pacing {
    pub(super) fn record_events(&mut self, count: usize) {
        self.current = self.current.saturating_add(count);
    }

    pub(super) fn probe_started(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    pub(super) fn may_pause(&self) -> bool {
        self.current.max(self.previous) < MAX_EVENTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_stream_is_read_without_pauses_until_a_whole_interval_is_quiet() {
        let mut pacing = Pacing::default();
        pacing.record_events(MAX_EVENTS - 1);
        assert!(pacing.may_pause());
        pacing.record_events(1);
        for _ in 0..2 {
            assert!(!pacing.may_pause());
            pacing.probe_started();
        }
        assert!(pacing.may_pause());
    }
}
