//! Lets the origin look after its connections, every few seconds.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::origin::Origin;
use crate::shutdown::Shutdown;

/// The pause between two times: a name that leads elsewhere is noticed within it.
const EVERY: Duration = Duration::from_secs(3);

/// How long one time may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Goes on until shutdown. What the origin cannot do now the next load is told, too.
pub(in crate::node) async fn care(origin: Arc<dyn Origin>, shutdown: Shutdown) {
    let caring = async {
        loop {
            sleep(EVERY).await;
            match timeout(PATIENCE, origin.tend()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "origin connection maintenance failed"),
                Err(_) => tracing::debug!("origin connection maintenance timed out"),
            }
        }
    };
    tokio::select! {
        () = caring => {}
        () = shutdown.begun() => {}
    }
}
