//! One key that everybody asks for, beside a load that is spread over all keys: requests per second of two frontends over
//! three nodes, with frontends that may borrow and with others that ask its owner each time.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::Serialize;

use crate::fill::fill_and_check;
use crate::place::Place;
use crate::rounds::{Contest, Ratio, Scale, Setting, note};
use crate::servers::{self, Server};
use crate::workload::Data;
use crate::wrk::{Load, Seen};

/// Keys of the load that is spread.
const KEYS: usize = 10_000;

/// Connections to each frontend.
const CONNECTIONS: usize = 32;

/// How old the answer of a frontend that borrows may be. Its nodes have the same setting.
const BORROWS: &str = "hot.max_age=500ms";

const UNIFORM: &str = "all keys alike";
const ONE: &str = "one key";
const BORROWED: &str = "one key, borrowed";

/// All three loads.
#[derive(Serialize)]
pub(crate) struct Hot {
    pub(crate) borrowed_over_uniform: Ratio,
    pub(crate) loads: Vec<Measured>,
}

/// One load.
#[derive(Serialize)]
pub(crate) struct Measured {
    pub(crate) name: &'static str,
    pub(crate) requests_per_second: f64,
    samples: Vec<f64>,
}

/// Measures the loads in turns.
pub(crate) async fn measure(place: &Place, scale: &Scale) -> anyhow::Result<Hot> {
    let data = Data {
        start: "key-",
        digits: 10,
        keys: KEYS,
        value_bytes: 100,
    };
    let cluster = servers::Cluster::start(place, &data.rows_file(place)?, BORROWS).await?;
    let asking = cluster.frontends(&[], 0).await?;
    let borrowing = cluster.frontends(&[BORROWS], 1).await?;
    for frontend in asking.iter().chain(&borrowing) {
        servers::is_ready(frontend).await?;
        fill_and_check(frontend.address, data).await?;
    }
    let uniform = data.uniform_file(place)?;
    let one = data.paths_file(place, 1)?;
    let loads = [
        (UNIFORM, &asking, &uniform),
        (ONE, &asking, &one),
        (BORROWED, &borrowing, &one),
    ];
    let samples = scale.in_turns(scale.repeats, loads.len(), async |at| {
        let (name, frontends, requests) = loads[at];
        let rate = ask(frontends, requests, scale.seconds)?;
        note(&format!("{name}: {rate:.0}/s"));
        Ok(rate)
    });
    let samples = samples.await?;
    let settings = loads.map(|(name, ..)| Setting { name, workers: 1 });
    let rates = Contest::new(&settings, &samples, |rate| *rate);
    let measured = |(at, samples): (usize, Vec<f64>)| Measured {
        name: settings[at].name,
        requests_per_second: rates.median(at),
        samples,
    };
    Ok(Hot {
        borrowed_over_uniform: rates.over(2, 0),
        loads: samples.into_iter().enumerate().map(measured).collect(),
    })
}

/// Asks both frontends at once. Returns what they answered in a second, together.
fn ask(frontends: &[Server], requests: &Path, seconds: u64) -> anyhow::Result<f64> {
    let load = Load {
        requests,
        threads: 1,
        connections: CONNECTIONS,
    };
    let ask = |address: SocketAddr| load.run(address, seconds);
    let seen: anyhow::Result<Vec<Seen>> = std::thread::scope(|scope| {
        let asking: Vec<_> = frontends
            .iter()
            .map(|frontend| scope.spawn(|| ask(frontend.address)))
            .collect();
        let seen = asking.into_iter().map(|asking| asking.join().ok());
        seen.map(|seen| seen.context("wrk was asked")?).collect()
    });
    let seen = seen?;
    let errors: u64 = seen.iter().map(|seen| seen.errors).sum();
    ensure!(errors == 0, "{errors} errors");
    Ok(seen.iter().map(Seen::per_second).sum())
}
