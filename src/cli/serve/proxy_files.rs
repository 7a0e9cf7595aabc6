//! Reloads the proxy's token, CA and certificate when they change, and at each SIGHUP.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::reload;
use crate::cli::args::ClientArgs;
use crate::cli::failure::Failure;
use crate::cli::security;
use gcache_proxy::CacheOptions;
use gcache_runtime::security::FrontendTls;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Versions = Vec<(u64, i64, i64)>;

/// `None` if a file is missing, or is a pipe, which can be read only once. Performs blocking file I/O.
fn versions(client: &ClientArgs) -> Option<Versions> {
    let version = |path: &Path| {
        let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some((file.ino(), file.ctime(), file.ctime_nsec()))
    };
    let paths = client.token_file.iter().chain(&client.ca);
    paths.map(|it| version(it)).collect()
}

/// Performs blocking file I/O.
fn reload_credentials(client: &ClientArgs, cache: &CacheOptions) {
    match security::for_client(client) {
        Ok(new) if new.token().is_none() && cache.credentials.read().token().is_some() => {
            tracing::warn!(reason = "the file has none", "keeping the previous token");
        }
        Ok(new) => *cache.credentials.write() = new,
        Err(failure) => tracing::warn!(reason = failure.text(), "keeping the previous token"),
    }
}

pub(super) fn keep(
    client: ClientArgs,
    cache: Option<Arc<CacheOptions>>,
    tls: Option<&FrontendTls>,
    shutdown: &Shutdown,
) -> Result<(), Failure> {
    let (mut hangups, mut known) = (reload::catch()?, versions(&client));
    tls.inspect(|it| it.keep(shutdown));
    let (reloads, client) = (shutdown.clone(), Arc::new(client));
    shutdown.spawn_critical_loop("token reloader", async move {
        loop {
            let has_signal = timeout(CHECK_INTERVAL, hangups.recv()).await.is_ok();
            if has_signal {
                tracing::info!(signal = "SIGHUP", "reloading");
                reloads.request_reload();
            }
            let (Some(cache), client) = (cache.clone(), Arc::clone(&client)) else {
                continue;
            };
            let check = move || {
                let current = versions(&client);
                let has_changed = current.is_some() && current != known;
                if has_changed {
                    tracing::info!("reloading the changed --token-file or --ca");
                }
                if has_changed || has_signal {
                    reload_credentials(&client, &cache);
                }
                current
            };
            known = spawn_blocking(check).await.unwrap_or_default();
        }
    });
    Ok(())
}
