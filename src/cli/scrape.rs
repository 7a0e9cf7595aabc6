//! Fetches the metrics of a process from its admin port.

use std::time::Duration;

use http::{Method, StatusCode};

use crate::client::{Bounds, ask_within};
pub(super) use crate::metrics::sample::Sample;
use crate::metrics::sample::parse;
use crate::rpc::control_proto::Process;

/// A process that exceeds these limits is treated as unreachable.
const LIMITS: Bounds = Bounds {
    deadline: Duration::from_millis(900),
    body_bytes: 16 << 20,
};

/// The metrics of a process. There are no samples if it did not respond.
#[derive(Clone, Debug)]
pub(super) struct Scrape {
    pub(super) process: Process,
    pub(super) samples: Vec<Sample>,
}

/// Fetches and parses `/metrics` from `process`.
pub(super) async fn scrape(process: Process) -> Scrape {
    let host = if process.host.contains(':') {
        format!("[{}]", process.host)
    } else {
        process.host.clone()
    };
    let url = format!("http://{host}:{}/metrics", process.admin_port);
    let response = ask_within(Method::GET, &url, LIMITS).await.ok();
    let response = response.filter(|response| response.status == StatusCode::OK);
    let samples = response.map(|response| read(&String::from_utf8_lossy(&response.body)));
    Scrape {
        samples: samples.unwrap_or_default(),
        process,
    }
}

pub(super) fn read(text: &str) -> Vec<Sample> {
    parse(text).collect()
}
