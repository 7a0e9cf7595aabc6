//! Times one execution of a shape, and enters it in the shape's ledger. Pure.

use std::sync::Arc;
use std::time::Duration;

use super::choice::Plan;
use super::reason::Reason;
use super::shapes::Shape;

/// How long a shape is relayed after an error that another plan might not have raised.
const PAUSE_AFTER_ERROR: Duration = Duration::from_mins(10);

/// A read that the server has.
pub(super) struct Execution {
    shape: Arc<Shape>,
    started_at: Duration,
    /// `None` for an original.
    prepared: Option<Prepared>,
    pub(super) has_failed: bool,
    /// Whether it is a simple query that has become an `Execute` outside a transaction.
    pub(super) commits_later: bool,
}

#[derive(Clone, Copy)]
struct Prepared {
    is_new: bool,
    /// Without parameters, its plan is that of the original.
    has_parameters: bool,
}

impl Execution {
    pub(super) fn start(shape: &Arc<Shape>, plan: Option<&Plan>, now: Duration) -> Self {
        if plan.is_some() {
            shape.state.lock().ledger.running.push_back(now);
        }
        Self {
            shape: Arc::clone(shape),
            started_at: now,
            prepared: plan.map(|it| Prepared {
                is_new: it.names.read.is_new,
                has_parameters: it.lifted != 0 || it.parameters > 0,
            }),
            has_failed: false,
            commits_later: false,
        }
    }

    /// Also takes the end of its connection, since a bad plan can be what an operator has terminated.
    pub(super) fn finish(self, now: Duration) {
        let (time, mut state) = (now.saturating_sub(self.started_at), self.shape.state.lock());
        match self.prepared {
            Some(prepared) => {
                state.ledger.record_prepared(time, prepared.is_new, now);
                if self.has_failed && prepared.has_parameters {
                    state.pause(Reason::Failure, now + PAUSE_AFTER_ERROR);
                }
            }
            None if self.has_failed => {}
            None => state.ledger.record_original(time, now),
        }
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        if self.prepared.is_some() {
            let running = &mut self.shape.state.lock().ledger.running;
            let index = running.iter().position(|it| *it == self.started_at);
            index.and_then(|it| running.remove(it));
        }
    }
}
