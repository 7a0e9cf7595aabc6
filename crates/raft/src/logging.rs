//! Forwards the `slog` output of raft-rs to `tracing`. Levels other than errors are lowered by one, because operators
//! need the result of an election but not its steps.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};

/// Returns a logger that forwards to `tracing`.
pub(super) fn logger() -> Logger {
    Logger::root(TracingDrain, slog::o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        let message = record.msg();
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(%message, "raft library error"),
            Level::Warning => tracing::info!(%message, "raft library warning"),
            Level::Info => tracing::debug!(%message, "raft library message"),
            Level::Debug | Level::Trace => tracing::trace!(%message, "raft library message"),
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        match level {
            Level::Critical | Level::Error => true,
            Level::Warning => tracing::enabled!(tracing::Level::INFO),
            Level::Info => tracing::enabled!(tracing::Level::DEBUG),
            Level::Debug | Level::Trace => tracing::enabled!(tracing::Level::TRACE),
        }
    }
}
