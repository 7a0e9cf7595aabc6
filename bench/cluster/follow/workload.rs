//! The keys, statements and pacing that several parts share.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, Interval, interval_at};

use super::testbed::{ROWS, connect};

/// Half of all operations go to this many rows, where reads race with writes. The other rows change so rarely that a
/// lost invalidation is not hidden by the next one.
const HOT_ROWS: usize = 100;

pub(super) const WRITES_PER_SECOND: u32 = 500;

pub(super) const UPDATE: &str =
    "update accounts set version = version + 1 where id = $1 returning version";

pub(super) const SELECT: &str = "select version from accounts where id = $1";

pub(super) fn draw_id(random: &mut fastrand::Rng) -> usize {
    let rows = if random.bool() { HOT_ROWS } else { ROWS };
    random.usize(..rows)
}

/// The schedule of one of `clients` clients that share `rate` operations per second.
pub(super) fn schedule(rate: u32, clients: u32, index: u32) -> Interval {
    let spacing = Duration::from_secs(1) / rate;
    interval_at(Instant::now() + spacing * index, spacing * clients)
}

/// Updates the last row of `accounts` `rate` times per second, until it fails or is cancelled.
pub(super) async fn write_steadily(url: &str, rate: u32) -> anyhow::Result<Infallible> {
    let client = connect(url).await?;
    let (update, mut schedule) = (client.prepare(UPDATE).await?, schedule(rate, 1, 0));
    loop {
        schedule.tick().await;
        client.execute(&update, &[&(ROWS as i64 - 1)]).await?;
    }
}
