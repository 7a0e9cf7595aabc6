//! Finds existing keys of generated groups, for the `curl` commands that `gcache dev` prints.

use std::time::Duration;

use tokio::time::timeout;

use super::draft::Draft;
use gcache_postgres::catalog::Catalog;
use gcache_runtime::client::escape;
use gcache_types::hash::MAX_KEY_BYTES;

/// The maximum number of groups for which an example is printed.
const MAX_EXAMPLES: usize = 25;

/// The maximum time by which the search for keys may delay startup.
const DEADLINE: Duration = Duration::from_secs(3);

/// Returns `GROUP/KEY` for the first groups that have rows. The paths need no quoting in a shell.
pub(in crate::cli) async fn paths(catalog: &Catalog, draft: &Draft) -> Vec<String> {
    let mut paths = Vec::new();
    let search = async {
        for group in draft.groups() {
            let Some(statement) = &group.sample_statement else {
                continue;
            };
            // If the table is locked or slow, the group gets no example.
            let keys = catalog.sample_keys(statement).await.unwrap_or_default();
            let key = keys.iter().find_map(|key| key_path(key));
            paths.extend(key.map(|key| format!("{}/{key}", group.name)));
            if paths.len() == MAX_EXAMPLES {
                break;
            }
        }
    };
    let _partial = timeout(DEADLINE, search).await;
    paths
}

/// Returns the percent-encoded key, or `None` if it cannot be a URL path. curl removes the segments `.` and `..`.
fn key_path(key: &str) -> Option<String> {
    if key.len() > MAX_KEY_BYTES || matches!(key, "" | "." | "..") {
        return None;
    }
    let path = escape(key.as_bytes()).to_string();
    let is_plain = key.split('/').all(|part| !matches!(part, "" | "." | ".."));
    Some(if is_plain {
        path.replace("%2F", "/")
    } else {
        path
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_survives_the_shell_and_curl() {
        assert_eq!(key_path("acme/7").as_deref(), Some("acme/7"));
        assert_eq!(key_path("a/../b").as_deref(), Some("a%2F..%2Fb"));
        assert_eq!(key_path("$(x) '").as_deref(), Some("%24%28x%29%20%27"));
        for key in ["", ".", "..", &"k".repeat(MAX_KEY_BYTES + 1)] {
            assert_eq!(key_path(key), None);
        }
    }
}
