//! The local hits of one group while another is reset every second.

use anyhow::ensure;

use super::testbed::{Database, Options, connect, read, start_cluster};
use super::workload::schedule;
use crate::print;
use crate::testkit::http::Connection;

const KEYS: usize = 1_000;
const READS_PER_SECOND: u32 = 2_000;
const WARM_UP_SECONDS: u32 = 10;
const SECONDS: u32 = 20;

const GROUPS: &str = "near_cache = true\n[groups.control]\ntable = 'control'\nkey_column = 'id'\nvalue = 'row'\nttl = '1h'\n\
    follow = [{ table = 'control', reset = true }]\n";

pub(super) async fn measure() -> anyhow::Result<()> {
    let database = Database::start()?;
    database
        .server
        .sql("alter publication gcache add table control");
    let options = Options {
        group: GROUPS,
        ..Options::default()
    };
    let cluster = start_cluster(database.server.url(), options).await;
    let (writer, mut frontend) = (
        connect(database.server.url()).await?,
        Connection::open(cluster.http(0)).await?,
    );
    let (mut random, mut schedule) = (
        fastrand::Rng::with_seed(0),
        schedule(READS_PER_SECOND, 1, 0),
    );
    let (generation, mut local) = (cluster.generation("control").await, 0_u32);
    for second in 0..WARM_UP_SECONDS + SECONDS {
        let is_measured = second >= WARM_UP_SECONDS;
        if is_measured {
            writer
                .batch_execute("update control set version = version + 1 where id = 0")
                .await?;
        }
        for _ in 0..READS_PER_SECOND {
            schedule.tick().await;
            let response = read(&mut frontend, random.usize(..KEYS), &[]).await?;
            ensure!(response.status == 200, "{response:?}");
            local += u32::from(is_measured && response.cache_status().ends_with("detail=hot"));
        }
    }
    print(&format!(
        "\n## Resets and the near cache\n\n{READS_PER_SECOND} uniform reads/s of {KEYS} keys for {SECONDS} s. Resets of another \
         group: {}. Local hits: {:.2}%.\n",
        cluster.generation("control").await - generation,
        100.0 * f64::from(local) / f64::from(READS_PER_SECOND * SECONDS)
    ));
    Ok(())
}
