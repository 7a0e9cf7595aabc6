//! Fetches the metrics of a process from its admin port.

use std::time::Duration;

use http::{Method, StatusCode};

use gcache_rpc::control_proto::Process;
use gcache_runtime::client::{RequestLimits, ask_within};
use gcache_runtime::config::host_port;
pub(super) use gcache_runtime::metrics::sample::Sample;
use gcache_runtime::metrics::sample::parse;

/// The timeout for callers that scrape every second.
const PERIODIC_TIMEOUT: Duration = Duration::from_millis(900);

/// A process whose response is larger is treated as unreachable.
const MAX_BODY_BYTES: usize = 16 << 20;

/// The metrics of a process. There are no samples if it did not respond.
#[derive(Clone, Debug)]
pub(super) struct Scrape {
    pub(super) process: Process,
    pub(super) samples: Vec<Sample>,
}

/// The base URL of a process's admin port.
pub(super) fn admin_url(process: &Process) -> String {
    format!("http://{}", host_port(&process.host, process.admin_port))
}

/// Fetches and parses `/metrics` from `process`, within a second.
pub(super) async fn scrape(process: Process) -> Scrape {
    scrape_within(process, PERIODIC_TIMEOUT).await
}

/// As [`scrape`], with another timeout.
pub(super) async fn scrape_within(process: Process, timeout: Duration) -> Scrape {
    let limits = RequestLimits {
        deadline: timeout,
        body_bytes: MAX_BODY_BYTES,
    };
    let url = format!("{}/metrics", admin_url(&process));
    let response = ask_within(Method::GET, &url, limits).await.ok();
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
