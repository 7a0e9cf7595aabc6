//! Starts the compared systems with the same rows, each process with one worker thread.

use std::fmt;
use std::net::SocketAddr;

use serde::Serialize;

use super::DATA;
use super::load::{self, Endpoint, Target, redis_key};
use crate::fill;
use crate::place::Place;
use crate::process::Process;
use crate::servers::{self, Server, kind};
use crate::testkit::address::RESP;
use crate::testkit::postgres::Postgres;
use crate::testkit::resp::ENABLE;

/// Room for the connections of two consecutive samples, and no statistics that a production server may not collect.
const POSTGRES_SETTINGS: [&str; 2] = ["max_connections=200", "pg_stat_statements.track=none"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum System {
    Gcache,
    /// gcache with a near cache that holds every key.
    NearCache,
    Valkey,
    Twemproxy,
    Postgres,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gcache => "gcache",
            Self::NearCache => "gcache, every key in the near cache",
            Self::Valkey => "Valkey",
            Self::Twemproxy => "twemproxy → Valkey",
            Self::Postgres => "PostgreSQL",
        })
    }
}

pub(super) struct Servers {
    gcache: Server,
    near_cache: Server,
    valkey: Server,
    /// In front of `valkey`.
    twemproxy: Server,
    postgres: Postgres,
}

impl Servers {
    /// Returns once every cache holds every row.
    pub(super) async fn start(place: &Place) -> anyhow::Result<Self> {
        let valkey = valkey(place).await?;
        let twemproxy = twemproxy(place, valkey.address).await?;
        let gcache = gcache(place, 1, &[ENABLE]).await?;
        let near_cache = self::gcache(place, 2, &[ENABLE, "hot.max_age=500ms"]).await?;
        // The near cache is filled by hits, so it is read twice.
        for server in [&gcache, &near_cache, &near_cache, &valkey, &twemproxy] {
            load::read_all(server.address).await?;
        }
        Ok(Self {
            gcache,
            near_cache,
            valkey,
            twemproxy,
            postgres: postgres(place),
        })
    }

    pub(super) fn target(&self, system: System) -> Target {
        let chain: &[&Server] = match system {
            System::Gcache => &[&self.gcache],
            System::NearCache => &[&self.near_cache],
            System::Valkey => &[&self.valkey],
            System::Twemproxy => &[&self.twemproxy, &self.valkey],
            System::Postgres => {
                return Target {
                    endpoint: Endpoint::Postgres(self.postgres.url().to_owned()),
                    processes: vec![("postgres", self.postgres.server().as_raw().unsigned_abs())],
                };
            }
        };
        let processes = chain.iter().flat_map(|server| &server.processes);
        Target {
            endpoint: Endpoint::Resp(chain[0].address),
            processes: processes
                .map(|process| (process.name(), process.id()))
                .collect(),
        }
    }

    pub(super) fn postgres_version(&self) -> String {
        self.postgres.sql("SHOW server_version").trim().to_owned()
    }
}

async fn gcache(place: &Place, number: usize, set: &[&str]) -> anyhow::Result<Server> {
    let mut server = servers::gcache_at(place, &DATA.rows_file(place)?, number, 1, set).await?;
    servers::is_ready(&server).await?;
    server.address.set_port(RESP);
    Ok(server)
}

async fn valkey(place: &Place) -> anyhow::Result<Server> {
    let address = place.address(kind::VALKEY, 1, RESP);
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    let args = [
        "--bind",
        &host,
        "--port",
        &port,
        "--save",
        "",
        "--protected-mode",
        "no",
    ];
    let mut process = Process::start(place, "valkey-server", "valkey-server", &args)?;
    process.listens(address).await?;
    fill::redis(
        address,
        DATA.rows().map(|(key, value)| (redis_key(&key), value)),
    )?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}

/// One connection to the server lets twemproxy pipeline the commands of all its clients.
async fn twemproxy(place: &Place, valkey: SocketAddr) -> anyhow::Result<Server> {
    let address = place.address(kind::TWEMPROXY, 1, RESP);
    let config = format!(
        "rows:\n  listen: {address}\n  redis: true\n  preconnect: true\n  server_connections: 1\n  servers:\n   - {valkey}:1\n"
    );
    place.write("twemproxy.yml", &config)?;
    let args = [
        "--conf-file=twemproxy.yml",
        "--pid-file=twemproxy.pid",
        "--output=/dev/stderr",
        &format!("--stats-addr={}", address.ip()),
        &format!("--stats-port={}", address.port() + 1),
    ];
    let mut process = Process::start(place, "nutcracker", "nutcracker", &args)?;
    process.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}

/// The same values under a `bigint` primary key, which is PostgreSQL's cheapest lookup.
fn postgres(place: &Place) -> Postgres {
    let server = Postgres::start(place.folder(), &POSTGRES_SETTINGS, None);
    let (prefix, digits, keys, bytes) = (DATA.start, DATA.digits, DATA.keys, DATA.value_bytes);
    server.sql(&format!(
        "CREATE TABLE rows (id bigint PRIMARY KEY, v text NOT NULL);
         INSERT INTO rows SELECT id, rpad('', {bytes}, '{prefix}' || lpad(id::text, {digits}, '0'))
         FROM generate_series(0, {keys}) id"
    ));
    server.sql("VACUUM (FREEZE, ANALYZE) rows");
    server
}
