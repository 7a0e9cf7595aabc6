//! Staggered, concurrent connection attempts. A stopped host often drops packets instead of refusing connections, so
//! sequential attempts would each cost a full timeout.

use std::future::Future;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

/// Maximum concurrent attempts, which limits the extra load on servers that are already overloaded.
const MAX_CONCURRENT_ATTEMPTS: usize = 6;

/// Tries `targets` in order, and returns the first success ("Happy Eyeballs", RFC 8305, section 5).
///
/// The next attempt starts after a failure or after `stagger`, with at most six in flight. The remaining attempts are
/// dropped on success. Cancel-safe if `open` is.
///
/// # Errors
/// All attempts failed. The errors are in order of completion, and empty if there were no targets.
pub async fn race<T, O, E, F>(
    targets: impl IntoIterator<Item = T>,
    stagger: Duration,
    mut open: impl FnMut(T) -> F,
) -> Result<O, Vec<E>>
where
    F: Future<Output = Result<O, E>>,
{
    let mut waiting = targets.into_iter().peekable();
    let mut in_flight = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        if in_flight.len() < MAX_CONCURRENT_ATTEMPTS
            && let Some(target) = waiting.next()
        {
            in_flight.push(open(target));
        }
        let can_start_next = in_flight.len() < MAX_CONCURRENT_ATTEMPTS && waiting.peek().is_some();
        tokio::select! {
            result = in_flight.next() => match result {
                Some(Ok(result)) => return Ok(result),
                Some(Err(error)) => failures.push(error),
                None => return Err(failures),
            },
            () = sleep(stagger), if can_start_next => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::Instant;

    use super::*;

    const STAGGER: Duration = Duration::from_millis(100);

    /// Returns the result of a race, the elapsed milliseconds and the number of attempts. The target "silent" hangs,
    /// "refuses" fails immediately, "gone" fails after a second, and any other succeeds after 30 ms.
    async fn run(targets: &[&'static str]) -> (Result<&'static str, Vec<String>>, u128, usize) {
        let attempts = RefCell::new(0);
        let started_at = Instant::now();
        let result = race(targets.iter().copied(), STAGGER, async |target| {
            *attempts.borrow_mut() += 1;
            match target {
                "silent" => std::future::pending().await,
                "refuses" => Err(target.to_owned()),
                "gone" => {
                    sleep(Duration::from_secs(1)).await;
                    Err(target.to_owned())
                }
                _ => {
                    sleep(Duration::from_millis(30)).await;
                    Ok(target)
                }
            }
        })
        .await;
        (
            result,
            started_at.elapsed().as_millis(),
            attempts.into_inner(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_address_adds_only_a_short_delay() {
        assert_eq!(run(&["a", "b"]).await, (Ok("a"), 30, 1));
        assert_eq!(run(&["refuses", "refuses", "b"]).await, (Ok("b"), 30, 3));
        assert_eq!(run(&["silent", "silent", "b"]).await, (Ok("b"), 230, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_attempts_are_limited() {
        let slow_failures = ["gone"; 12];
        let result = run(&[&slow_failures[..], &["b", "c"]].concat()).await;
        assert_eq!(result, (Ok("b"), 2030, 13));
    }

    #[tokio::test(start_paused = true)]
    async fn every_failure_is_reported() {
        let (result, ..) = run(&["gone", "refuses"]).await;
        assert_eq!(result, Err(vec!["refuses".to_owned(), "gone".to_owned()]));
        assert_eq!(run(&[]).await, (Err(vec![]), 0, 0));
    }
}
