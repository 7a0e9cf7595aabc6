//! Runs PostgreSQL's parser, whose recursion is bounded only by the length of its input.

use gcache_sql::dependencies::derive::STACK_BYTES;

/// Waits for `work` on a thread with enough stack. `None` if the thread cannot start, or panics.
pub(super) fn with_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Option<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        thread.spawn_scoped(scope, work).ok()?.join().ok()
    })
}
