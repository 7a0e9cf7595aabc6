//! Finds the nodes and frontends that an experiment runs against.

use std::net::UdpSocket;

use http::Uri;

use crate::cli::cluster_client::{Cluster, START_HINT};
use crate::cli::failure::Failure;
use crate::cli::loadgen::args::Loadgen;
use crate::dev::manifest::{DEFAULT_URL, Manifest};
use gcache_loadgen::plan::is_resp_url;

/// Returns the cluster, and whether it is known to run a debug build. Fills in `args.urls` if none was given.
///
/// Without seeds, uses the `gcache dev` that serves the first URL, or else that URL's host as the seed.
pub(super) async fn locate(args: &mut Loadgen) -> Result<(Cluster, bool), Failure> {
    let operator = args.experiment.operator_args();
    let has_seeds = operator.explicit_seeds().is_some();
    let dev = match args.urls.first() {
        _ if has_seeds => None,
        Some(url) if is_resp_url(url) => {
            let reason = "an experiment with a redis:// or rediss:// --url requires --seeds";
            return Err(Failure::Usage(reason.into()));
        }
        Some(url) => Manifest::fetch(url).await,
        None => Manifest::find().await,
    };
    if args.urls.is_empty() {
        // Any local user can publish a manifest, and a server on another host may relay the token's proof.
        let address = dev.as_ref().map(|dev| dev.http);
        let address = address.filter(|it| UdpSocket::bind((it.ip(), 0)).is_ok());
        let dev_url = address.map(|it| format!("http://{it}"));
        args.urls
            .push(dev_url.unwrap_or_else(|| DEFAULT_URL.into()));
    }
    if has_seeds {
        return Ok((Cluster::from_args(&operator).await?, false));
    }
    if let Some(dev) = &dev {
        return Ok((Cluster::for_dev(&operator, dev).await?, dev.is_debug));
    }
    let url = &args.urls[0];
    let parsed = url.parse::<Uri>().ok();
    let host = parsed.as_ref().and_then(Uri::host).ok_or_else(|| {
        Failure::Usage(format!(
            "--url is {url:?}; expected a URL such as {DEFAULT_URL}"
        ))
    })?;
    let cluster = Cluster::from_seeds(&operator, "the host of --url", host, None).await?;
    match cluster.newest().await {
        Ok(_) => Ok((cluster, false)),
        Err(failure) => Err(Failure::Failed(format!(
            "no gcache dev responds at {url}: {START_HINT} ({})",
            failure.text()
        ))),
    }
}
