//! Starts the Valkey server of the cache-aside comparison.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use tokio::net::TcpStream;

use crate::testkit::process::{Process, Start};
use crate::testkit::wait::until;

/// Starts a server without persistence, and returns once it listens.
pub(super) async fn start(folder: &Path, address: SocketAddr) -> anyhow::Result<Process> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let program = std::env::split_paths(&path)
        .map(|folder| folder.join("valkey-server"))
        .find(|file| file.is_file());
    let program = program.context("valkey-server is missing; ./justw bench-follow installs it")?;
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
    let process = Start::new("valkey", folder).program(program, &args);
    until("Valkey listens", async || TcpStream::connect(address).await).await;
    Ok(process)
}
