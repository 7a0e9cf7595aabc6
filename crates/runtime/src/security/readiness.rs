//! The readiness checks of certificates. They only warn, because a process cannot obtain a better certificate by
//! becoming unready.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::Security;
use crate::clock::calendar;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A CA rotation takes three rollouts, so its warning comes early.
const CA_NOTICE: Duration = Duration::from_secs(30 * DAY.as_secs());

/// The maximum notice for a certificate. Issuers renew with a third of the lifetime left.
const MAX_NOTICE: Duration = Duration::from_secs(14 * DAY.as_secs());
const NOTICE_DIVISOR: u32 = 5;

impl Security {
    /// Returns a warning, or else a description that is the same on all processes of a role that have the same CAs.
    /// Returns `None` without TLS.
    pub fn health(&self) -> Option<Result<String, String>> {
        let shared = self.tls.as_ref()?;
        let (current, now) = (Arc::clone(&shared.current.borrow()), calendar());
        let (not_before, not_after) = current.validity_period;
        let notice = not_after.duration_since(not_before).unwrap_or_default() / NOTICE_DIVISOR;
        let reload_error = shared.reload_error.lock().clone();
        let problem = expiry("a CA", current.ca_expires, CA_NOTICE, now)
            .or_else(|| reload_error.map(|error| format!("failed to reload: {error}")))
            .or_else(|| expiry("the certificate", not_after, notice.min(MAX_NOTICE), now));
        let (issuer, trusted) = (&current.issuer, current.trust.fingerprints().join(" "));
        Some(problem.map_or_else(
            || Ok(format!("issued by CA {issuer}, trusts {trusted}")),
            Err,
        ))
    }
}

/// The warning for a client-facing certificate with this validity period, if it is about to expire.
pub(super) fn client_facing_expiry(
    (not_before, not_after): (SystemTime, SystemTime),
    now: SystemTime,
) -> Option<String> {
    let lifetime = not_after.duration_since(not_before).unwrap_or_default();
    let notice = (lifetime / NOTICE_DIVISOR).clamp(DAY, MAX_NOTICE);
    expiry("frontend.tls_certificate", not_after, notice, now)
}

fn expiry(subject: &str, at: SystemTime, notice: Duration, now: SystemTime) -> Option<String> {
    let verb = match at.duration_since(now) {
        Ok(remaining) if remaining > notice => return None,
        Ok(_) => "expires",
        Err(_) => "expired",
    };
    Some(format!(
        "{subject} {verb} at {}",
        humantime::format_rfc3339_seconds(at)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_for_a_client_facing_certificate_depends_on_its_lifetime() {
        let day = |number: u32| SystemTime::UNIX_EPOCH + DAY * number;
        for (lifetime, first_warning) in [(365, 351), (30, 24), (2, 1)] {
            let warning = |now| client_facing_expiry((day(0), day(lifetime)), day(now));
            assert_eq!(warning(first_warning - 1), None);
            assert!(warning(first_warning).unwrap().contains("expires at 197"));
            assert!(warning(lifetime + 1).unwrap().contains("expired at 197"));
        }
    }
}
