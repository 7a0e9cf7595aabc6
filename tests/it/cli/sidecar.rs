//! A frontend beside an application: its client ports are bound to `frontend.host`, and its near cache serves hits.

use std::net::{Ipv4Addr, SocketAddr};

use tempfile::TempDir;

use crate::harness::dev::Dev;
use crate::testkit::address::{Block, HTTP, is_free};
use crate::testkit::http::get;
use crate::testkit::process::{Process, Start};
use crate::testkit::resp::{Client, Reply};
use crate::testkit::wait::until;

const RESP: u16 = 9379;
const ADMIN: u16 = 2112;

/// A process whose client ports have another address than the process itself.
struct Sidecar {
    _process: Process,
    host: Ipv4Addr,
    http: SocketAddr,
}

impl Sidecar {
    /// Starts `command` with `--host` and `frontend.host`, and waits until it serves the sample row over both protocols.
    async fn start(folder: &TempDir, command: &str, host: Ipv4Addr, client_host: Ipv4Addr) -> Self {
        let line =
            format!("{command} --host {host} --resp-port {RESP} --set frontend.host={client_host}");
        let args: Vec<_> = line.split(' ').collect();
        let process = Start::new(args[0], folder.path()).gcache(&args);
        let http = (client_host, HTTP).into();
        until("it serves the sample row", async || {
            let is_serving = tokio::net::TcpStream::connect(http).await.is_ok()
                && get(http, "/v1/scores/Tom").await.status == 200;
            is_serving.then_some(()).ok_or(process.stderr())
        })
        .await;
        let mut client = Client::connect((client_host, RESP).into()).await;
        assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
        Self {
            _process: process,
            host,
            http,
        }
    }

    async fn assert_only_the_admin_port_is_on_its_host(&self) {
        assert!(is_free((self.host, HTTP).into()) && is_free((self.host, RESP).into()));
        assert_eq!(get((self.host, ADMIN).into(), "/livez").await.status, 200);
    }
}

#[tokio::test]
async fn a_sidecar_serves_local_hits_only_on_its_client_address() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let dev = Dev::start(&["--nodes", "1", "--near-cache"]).await;
    let command = format!("frontend --seeds {}", dev.seeds);
    let sidecar = Sidecar::start(&folder, &command, block.frontend(0), block.frontend(1)).await;
    sidecar.assert_only_the_admin_port_is_on_its_host().await;
    until("the sidecar serves the row itself", async || {
        let answer = get(sidecar.http, "/v1/scores/Tom").await;
        answer.assert_value("630");
        let is_local = answer.cache_status().ends_with("detail=hot");
        is_local.then_some(()).ok_or(answer)
    })
    .await;
}

#[tokio::test]
async fn dev_binds_its_client_ports_likewise() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let command = "dev --nodes 1";
    let dev = Sidecar::start(&folder, command, block.frontend(0), block.frontend(1)).await;
    dev.assert_only_the_admin_port_is_on_its_host().await;
}
