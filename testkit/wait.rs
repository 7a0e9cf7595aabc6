//! Waits for a condition with a timeout. Tests wait in no other way.

use std::fmt::Debug;
use std::ops::{RangeBounds, RangeInclusive};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Longer than any step takes on an overloaded machine, so only a condition that never holds reaches it. It expires
/// before the test runner's timeout, so that the test can report what it last saw.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// The shortest pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(10);

/// The longest pause after an expensive check.
const MAX_POLL: Duration = Duration::from_millis(200);

/// Repeats `check` until it returns `Ok`. An expensive check is repeated less often as the wait goes on.
///
/// Panics after [`PATIENCE`] with `claim` and the last `Err`.
pub(crate) fn until<T, E: Debug>(
    claim: &str,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    poll(POLL..=MAX_POLL, claim, check)
}

/// As [`until`], with a fixed pause between checks.
pub(crate) fn until_every<T, E: Debug>(
    pause: Duration,
    claim: &str,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    poll(pause..=pause, claim, check)
}

/// As [`until`], with pauses in this range. It is compiled once per caller, so its logic is in [`next_pause`].
pub(crate) async fn poll<T, E: Debug>(
    pauses: RangeInclusive<Duration>,
    claim: &str,
    mut check: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let began = Instant::now();
    loop {
        let checked = Instant::now();
        let pause = match check().await {
            Ok(found) => return found,
            Err(seen) => next_pause(&pauses, began, checked, claim, &seen),
        };
        sleep(pause).await;
    }
}

fn next_pause(
    pauses: &RangeInclusive<Duration>,
    began: Instant,
    checked: Instant,
    claim: &str,
    seen: &dyn Debug,
) -> Duration {
    let waited = began.elapsed();
    assert!(
        waited <= PATIENCE,
        "not within {PATIENCE:?}: {claim}; last seen: {seen:#?}"
    );
    // Checks that start a process would otherwise occupy a core. Backing off lengthens a wait by at most a tenth.
    let backoff = (checked.elapsed() * 5).min(waited / 10);
    backoff.clamp(*pauses.start(), *pauses.end())
}

/// Awaits `what`; panics after [`PATIENCE`] with `claim`.
pub(crate) async fn in_time<T>(claim: &str, what: impl Future<Output = T>) -> T {
    match tokio::time::timeout(PATIENCE, what).await {
        Ok(value) => value,
        Err(_) => panic!("not within {PATIENCE:?}: {claim}"),
    }
}

/// Sleeps on a dedicated thread.
#[expect(
    clippy::disallowed_methods,
    reason = "it is called only on dedicated threads, outside any runtime"
)]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Polls `read` until it returns `expected`.
pub(crate) async fn until_eq<T: Debug + PartialEq<U>, U: Debug>(
    what: &str,
    expected: U,
    mut read: impl AsyncFnMut() -> T,
) {
    until(&format!("{what} is {expected:?}"), async || {
        let value = read().await;
        (value == expected).then_some(()).ok_or(value)
    })
    .await;
}

/// Polls `read` until its value is in `range`, and returns that value.
pub(crate) async fn until_in<T: Debug + PartialOrd>(
    what: &str,
    range: impl RangeBounds<T> + Debug,
    mut read: impl AsyncFnMut() -> T,
) -> T {
    until(&format!("{what} is in {range:?}"), async || {
        let value = read().await;
        if range.contains(&value) {
            Ok(value)
        } else {
            Err(value)
        }
    })
    .await
}

/// Awaits `what` for at most 5 s. Use it where a timeout would satisfy a longer wait and so hide a leak.
pub(crate) async fn soon<T>(claim: &str, what: impl Future<Output = T>) -> T {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let result = tokio::time::timeout(TIMEOUT, what).await;
    result.unwrap_or_else(|_| panic!("not within {TIMEOUT:?}: {claim}"))
}
