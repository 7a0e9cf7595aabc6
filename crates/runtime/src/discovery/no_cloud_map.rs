//! A stub of `cloud_map` for builds without the `cloud-map` feature.

use std::io;
use std::net::IpAddr;

use crate::config::CloudMapService;
use crate::metrics::Registry;

pub(super) struct CloudMap;

impl CloudMap {
    pub(super) fn new(_: &Registry) -> Self {
        Self
    }

    pub(super) async fn lookup(&self, _: &CloudMapService) -> io::Result<Vec<IpAddr>> {
        let reason = "this gcache was built without the feature cloud-map";
        Err(io::Error::new(io::ErrorKind::Unsupported, reason))
    }
}
