//! A temporary PostgreSQL server behind a relay that adds network latency.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use crate::testkit::postgres::Postgres;
use crate::testkit::relay::{Mode, Relay};

/// The latency that the relay adds to each round trip.
const ADDED_ROUND_TRIP: Duration = Duration::from_millis(5);

/// The size of every value.
const VALUE_BYTES: u64 = 200;

/// Enough for twelve nodes with the default of eight, and the superuser.
const MAX_CONNECTIONS: &str = "max_connections=200";

/// A running server with the rows, and the relay that nodes go through.
pub(crate) struct Origin {
    postgres: Postgres,
    relay: Relay,
}

impl Origin {
    /// Starts a server in `folder` with the keys 1 to `keys`, and its relay on the address `relay`. Panics if
    /// either fails to start.
    pub(crate) fn start(folder: &Path, keys: u64, relay: Ipv4Addr) -> Self {
        let postgres = Postgres::start(folder, &[MAX_CONNECTIONS], None);
        let relay = Relay::with_mode(relay, &postgres, Mode::Delay(ADDED_ROUND_TRIP / 2));
        postgres.sql(&format!(
            "create table rows (k bigint primary key, v text not null); \
             insert into rows select n, rpad(n::text, {VALUE_BYTES}, '.') from generate_series(1, {keys}) n; \
             analyze rows"
        ));
        Self { postgres, relay }
    }

    /// The origin URL for the nodes, which points to the relay.
    pub(crate) fn url(&self) -> String {
        let direct = self.postgres.url();
        let (account, _) = direct.rsplit_once('@').expect("the URL names the account");
        format!(
            "{account}@{}/postgres?sslmode=disable",
            self.relay.address()
        )
    }
}
