//! Who is compared over HTTP: all run side by side, each with one core for each of its processes and with two, and hold
//! the same rows.

use anyhow::ensure;

use crate::fill::fill_and_check;
use crate::place::Place;
use crate::rounds::WORKERS;
use crate::servers::{self, Contestant};
use crate::testkit::http::get_text;
use crate::workload::{Data, path};

/// A frontend and a node.
pub(crate) const GCACHE: &str = "gcache";

/// nginx, and a memcached behind it.
pub(crate) const NGINX: &str = "nginx → memcached";

/// Two peers, asked through one.
pub(crate) const GROUPCACHE: &str = "groupcache";

/// Looks nothing up.
pub(crate) const CEILING: &str = "ceiling (axum)";

/// Starts, fills and checks all.
pub(super) async fn start(place: &Place, data: Data) -> anyhow::Result<Vec<Contestant>> {
    let rows = data.rows_file(place)?;
    let mut all = Vec::new();
    for workers in WORKERS {
        let server = servers::gcache(place, &rows, workers, &[]).await?;
        servers::is_ready(&server).await?;
        all.push(Contestant::new(GCACHE, workers, server));
    }
    for workers in WORKERS {
        let server = servers::nginx(place, data, workers).await?;
        all.push(Contestant::new(NGINX, workers, server));
    }
    for workers in WORKERS {
        let server = servers::groupcache(place, &rows, workers, "0s").await?;
        all.push(Contestant::new(GROUPCACHE, workers, server));
    }
    for Contestant { server, .. } in &all {
        fill_and_check(server.address, data).await?;
    }
    for workers in WORKERS {
        let server = servers::ceiling(place, data, workers).await?;
        let said = get_text(server.address, &path("any")).await?;
        ensure!(said.len() == data.value_bytes, "{} bytes", said.len());
        all.push(Contestant::new(CEILING, workers, server));
    }
    Ok(all)
}
