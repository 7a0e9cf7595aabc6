//! Warns that a single `gcache serve` will undo a change of groups when it applies its groups file again.

use std::path::Path;
use std::time::Duration;

use http::Method;

use crate::cli::scrape::admin_url;
use gcache_core::topology::state::State;
use gcache_rpc::control::process;
use gcache_runtime::client::{OF_COMMANDS, RequestLimits, ask_within};
use gcache_runtime::telemetry::complain;
use gcache_types::escape;

/// The readiness check of the groups file.
pub(in crate::cli) const CHECK: &str = "groups-file";

/// Precedes the file's path in the check's note, if the file determines the groups.
pub(in crate::cli) const APPLIED_PREFIX: &str = "applied from ";

const TIMEOUT: Duration = Duration::from_secs(1);

/// Warns if the cluster's only member takes its groups from a file other than `source`. Silent if that member's admin
/// port does not respond.
pub(super) async fn warn_if_temporary(state: &State, source: Option<&Path>) {
    let mut members = state.members();
    let (Some(member), None) = (members.next(), members.next()) else {
        return;
    };
    let url = format!("{}/readyz?verbose", admin_url(&process(member)));
    let limits = RequestLimits {
        deadline: TIMEOUT,
        ..OF_COMMANDS
    };
    if let Ok(response) = ask_within(Method::GET, &url, limits).await
        && let Some(file) = served_file(&String::from_utf8_lossy(&response.body), source)
    {
        complain(&format!(
            "gcache: warning: the next restart or reload of gcache serve undoes this change: make it in {} too",
            escape::line(file)
        ));
    }
}

/// Returns the path of the groups file in `readiness`, unless there is none or it is `source`.
fn served_file<'a>(readiness: &'a str, source: Option<&Path>) -> Option<&'a str> {
    let (_, rest) = readiness.split_once(&format!("] {CHECK}: "))?;
    let path = rest.lines().next()?.strip_prefix(APPLIED_PREFIX)?;
    let source = source.and_then(|source| source.canonicalize().ok());
    (source.is_none() || source != Path::new(path).canonicalize().ok()).then_some(path)
}
