//! Keeps tests that need root out of the default test run.

/// Panics in the default run of `tests/run`, even for root.
pub(crate) fn require() {
    assert!(
        std::env::var_os("GCACHE_TEST_UNPRIVILEGED").is_none(),
        "this test needs root: add it to PRIVILEGED in tests/run"
    );
}
