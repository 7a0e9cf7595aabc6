//! The client of the `Verify` call, which checks one node's cached entries against the primary.

use std::time::Duration;

use tokio::time::timeout;

use super::wire::changes_client::ChangesClient;
use super::wire::{VerifyProgress, VerifyRequest};
use crate::connect::Target;
use crate::control::call_node;

/// Timeout for connecting, and again for the call's response headers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout between progress reports. A node reports after each query (at most 30 s) and after each wait (at most 10 s).
const PROGRESS_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs a verification on the node at `target`, and passes each of its reports to `report`.
///
/// # Errors
/// Returns the reason if the verification did not finish.
pub async fn verify(
    target: &Target,
    request: VerifyRequest,
    mut report: impl FnMut(VerifyProgress),
) -> Result<(), String> {
    let call = call_node(target, CONNECT_TIMEOUT, async |connection| {
        ChangesClient::new(connection).verify(request).await
    });
    let mut stream = call.await.map_err(|error| error.to_string())?;
    loop {
        let message = timeout(PROGRESS_TIMEOUT, stream.message()).await;
        let message = message.map_err(|_| format!("no progress within {PROGRESS_TIMEOUT:?}"))?;
        let message = message.map_err(|status| status.message().to_owned())?;
        let mut progress = message.ok_or("the node stopped before it finished")?;
        let (is_final, failure) = (progress.is_final, progress.failure.take());
        report(progress);
        if is_final {
            return failure.map_or(Ok(()), Err);
        }
    }
}
