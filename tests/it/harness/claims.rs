//! Runs several checks, called claims, in sequence against one cluster, because starting a cluster takes longer than
//! most of them. Each claim has its own keys or group. A failed claim is named, and the others still run.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

/// The claims that have failed so far.
#[derive(Default)]
pub(crate) struct Claims {
    failed: Vec<&'static str>,
}

impl Claims {
    /// Runs one claim, which panics if it fails.
    pub(crate) async fn hold(&mut self, name: &'static str, claim: impl Future<Output = ()>) {
        if AssertUnwindSafe(claim).catch_unwind().await.is_err() {
            self.failed.push(name);
        }
    }

    /// Panics with the names of the failed claims.
    pub(crate) fn end(self) {
        let failed = self.failed;
        assert!(failed.is_empty(), "these claims failed: {failed:#?}");
    }
}

/// Runs claims, which are async functions, against a cluster: `claims!(cluster: one, other)`.
macro_rules! claims {
    ($cluster:expr; $($claim:path),+ $(,)?) => {{
        let cluster = $cluster;
        let mut claims = $crate::harness::claims::Claims::default();
        $(claims.hold(stringify!($claim), $claim(&cluster)).await;)+
        claims.end();
    }};
}

pub(crate) use claims;
