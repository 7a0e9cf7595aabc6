//! A control client that reuses its connection.

use std::time::Duration;

use parking_lot::Mutex;

use super::{Client, RequestFailure, channel, client, load};
use crate::connect::Target;
use crate::control_proto::{RenewReply, RenewRequest};
use gcache_core::topology::leader::LoadReport;
use gcache_runtime::net::Expiry;
use gcache_runtime::task::boxed;

/// A client for frequent requests, which reuses its connection to the most recent target.
#[derive(Debug, Default)]
pub struct CachedClient {
    open: Mutex<Option<(Target, Client, Expiry)>>,
}

impl CachedClient {
    /// Requests a lease renewal from the node at `target`, and reports the member's load.
    ///
    /// # Errors
    /// The request fails or times out. The next request reconnects.
    pub async fn renew(
        &self,
        target: &Target,
        request: RenewRequest,
        report: Option<LoadReport>,
        timeout: Duration,
    ) -> Result<RenewReply, RequestFailure> {
        let mut request = tonic::Request::new(request);
        if let Some(report) = report {
            load::write(report, request.metadata_mut());
        }
        let cached = self.open.lock().clone();
        let cached = cached.filter(|(cached, _, expiry)| cached == target && !expiry.is_due());
        let attempt = async {
            let mut client = match cached {
                Some((_, client, _)) => client,
                None => {
                    let (channel, expiry) = boxed(channel(target, timeout)).await?;
                    let client = client(channel);
                    *self.open.lock() = Some((target.clone(), client.clone(), expiry));
                    client
                }
            };
            let result = client.renew(request).await;
            result.map_err(|status| RequestFailure::new(target, status.message()))
        };
        let result = tokio::time::timeout(timeout, attempt).await;
        let result = result
            .map_err(|_| RequestFailure::new(target, format!("no response within {timeout:?}")))
            .flatten();
        if result.is_err() {
            self.open.lock().take_if(|(cached, ..)| cached == target);
        }
        Ok(result?.into_inner())
    }
}
