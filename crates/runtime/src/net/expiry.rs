//! The time at which a long-lived connection must be replaced, because a certificate that authenticated it will expire.

use std::time::SystemTime;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use crate::clock::calendar;
use crate::security::Security;

/// Becomes due when this process renews its certificate, or well before the peer's expires. Never due if TLS is off.
/// Clones become due together.
#[derive(Clone)]
pub struct Expiry(Shared<BoxFuture<'static, ()>>);

impl std::fmt::Debug for Expiry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expiry").finish_non_exhaustive()
    }
}

impl Expiry {
    /// The expiry of a new connection to a peer whose certificate expires at `until`.
    pub fn new(security: &Security, until: Option<SystemTime>) -> Self {
        let security = security.clone();
        let until = until.map(|until| with_margin(calendar(), until));
        let due = async move { security.replaces(until).await };
        let expiry = Self(due.boxed().shared());
        // The first poll subscribes to renewals of this process's certificate.
        expiry.is_due();
        expiry
    }

    /// Whether the connection should be replaced. For callers that check regularly instead of waiting.
    pub fn is_due(&self) -> bool {
        self.0.clone().now_or_never().is_some()
    }

    /// Waits until the connection should be replaced. Cancel-safe.
    pub async fn due(&self) {
        self.0.clone().await;
    }
}

/// Leaves the last third of the remaining validity for retries, and for draining the old connection.
fn with_margin(now: SystemTime, until: SystemTime) -> SystemTime {
    until - until.duration_since(now).unwrap_or_default() / 3
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_third_of_the_remaining_validity_is_kept_as_margin() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(with_margin(at(100), at(190)), at(160));
        assert_eq!(with_margin(at(100), at(90)), at(90));
    }

    #[test]
    fn a_plaintext_connection_is_never_due() {
        assert!(!Expiry::new(&Security::default(), None).is_due());
    }
}
