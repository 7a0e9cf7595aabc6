//! How `gcache dev` and `gcache frontend` select, bind and announce the Redis protocol port.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use serde_json::Value;
use tempfile::TempDir;

use crate::testkit::address::{Block, HTTP, is_free};
use crate::testkit::http::get;
use crate::testkit::process::{Process, Start};
use crate::testkit::resp::{Client, Reply};
use crate::testkit::wait::until;

const DEFAULT_PORT: u16 = 9379;

/// Starts `gcache` with the words of `command`, on `host`.
fn spawn(folder: &TempDir, host: Ipv4Addr, command: &str) -> Process {
    let line = format!("{command} --host {host}");
    let args: Vec<_> = line.split(' ').collect();
    Start::new(args[0], folder.path()).gcache(&args)
}

/// Returns the banner once it is complete.
async fn banner(dev: &Process) -> String {
    until("dev has printed its banner", async || {
        let is_complete = dev.stdout().contains("Ctrl-C");
        is_complete.then_some(()).ok_or(dev.stderr())
    })
    .await;
    dev.stdout()
}

/// The address that follows `prefix` in `text`.
fn address_after(text: &str, prefix: &str) -> SocketAddr {
    let rest = text.split_once(prefix).map(|(_, rest)| rest);
    let address = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    address.unwrap_or_else(|| panic!("an address after {prefix} in {text}"))
}

/// Checks that the banner's `redis-cli` command reads the sample, and returns the port's address.
async fn read_sample(dev: &Process) -> SocketAddr {
    let banner = banner(dev).await;
    let address = address_after(&banner, "  RESP     redis://");
    let (host, port) = (address.ip(), address.port());
    let command = format!("\n  redis-cli -h {host} -p {port} GET scores:Tom  ");
    assert!(banner.contains(&command), "{banner}");
    let reply = Client::connect(address).await.call("GET scores:Tom").await;
    assert_eq!(reply, Reply::bulk("630"));
    address
}

async fn manifest(http: SocketAddr) -> Value {
    serde_json::from_str(&get(http, "/dev.json").await.text()).unwrap()
}

#[tokio::test]
async fn dev_takes_the_default_port_and_a_second_dev_takes_a_free_one() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let host = block.frontend(0);
    let first = spawn(&folder, host, "dev --nodes 1");
    let address = read_sample(&first).await;
    assert_eq!(address, (host, DEFAULT_PORT).into());
    let published = manifest((host, HTTP).into()).await;
    assert_eq!(published["resp"], address.to_string());

    let second = spawn(&folder, host, "dev --nodes 1 --port 9998 --admin-port 2113");
    assert_ne!(read_sample(&second).await, address);
    let log = second.stderr();
    assert!(log.contains("default RESP port is unavailable"), "{log}");
}

#[tokio::test]
async fn dev_leaves_the_default_port_alone_when_asked_to() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let hosts = [0, 1, 2].map(|index| block.frontend(index));
    let off = spawn(&folder, hosts[0], "dev --nodes 1 --resp-port off");
    let ephemeral = spawn(&folder, hosts[1], "dev --nodes 1 --port 0");
    let http_there = spawn(&folder, hosts[2], "dev --nodes 1 --port 9379");

    let text = banner(&off).await;
    assert!(!text.contains("redis"), "{text}");
    assert_eq!(manifest((hosts[0], HTTP).into()).await.get("resp"), None);
    assert!(is_free((hosts[0], DEFAULT_PORT).into()));
    for dev in [ephemeral, http_there] {
        assert_ne!(read_sample(&dev).await.port(), DEFAULT_PORT);
    }
}

#[tokio::test]
async fn a_frontend_listens_only_if_a_port_is_set_and_logs_its_address() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let without = spawn(&folder, block.frontend(0), "frontend");
    let with = spawn(&folder, block.frontend(1), "frontend --resp-port 0");
    for frontend in [&without, &with] {
        until("the frontend has started", async || {
            let log = frontend.stderr();
            log.contains("frontend started").then_some(()).ok_or(log)
        })
        .await;
    }
    assert!(!without.stderr().contains("resp="), "{}", without.stderr());
    assert!(is_free((block.frontend(0), DEFAULT_PORT).into()));
    let address = address_after(&with.stderr(), "resp=");
    assert_eq!(address.ip(), block.frontend(1));
    let reply = Client::connect(address).await.call("PING").await;
    reply.assert_error("LOADING no-topology:", "");
}

#[tokio::test]
async fn a_chosen_port_that_cannot_be_used_is_an_error_that_names_the_flag() {
    let (block, folder) = (Block::claim(), tempfile::tempdir().unwrap());
    let host = block.frontend(0);
    let _taken = TcpListener::bind((host, DEFAULT_PORT)).unwrap();
    for role in ["dev", "frontend"] {
        for (port, code, expected) in [
            (
                "9379",
                1,
                ":9379 for RESP (--resp-port): the port is in use",
            ),
            ("9999", 2, "--resp-port: resp.port and frontend.port are"),
            ("redis", 2, "--resp-port: resp.port is \"redis\"; expected"),
        ] {
            let command = format!("{role} --resp-port {port}");
            let ended = spawn(&folder, host, &command).ended().await;
            assert_eq!(ended.code, Some(code), "{command}: {ended:#?}");
            assert!(ended.stderr.contains(expected), "{command}: {ended:#?}");
        }
    }
}
