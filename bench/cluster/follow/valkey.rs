//! A Valkey server, and a client for the three commands of cache-aside.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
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

pub(super) struct Valkey(BufReader<TcpStream>);

impl Valkey {
    pub(super) async fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(super) async fn get(&mut self, id: usize) -> anyhow::Result<Option<i64>> {
        if self.command(&format!("GET {id}\r\n")).await? == "$-1" {
            return Ok(None);
        }
        Ok(Some(self.line().await?.parse()?))
    }

    pub(super) async fn set(&mut self, id: usize, version: i64) -> anyhow::Result<()> {
        let command = format!("SET {id} {version} EX 3600\r\n");
        self.command(&command).await.map(drop)
    }

    pub(super) async fn delete(&mut self, id: usize) -> anyhow::Result<()> {
        self.command(&format!("DEL {id}\r\n")).await.map(drop)
    }

    /// Sends an inline command, and returns the first line of its response.
    async fn command(&mut self, command: &str) -> anyhow::Result<String> {
        self.0.write_all(command.as_bytes()).await?;
        let line = self.line().await?;
        ensure!(!line.starts_with('-'), "Valkey: {line}");
        Ok(line)
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        let length = self.0.read_line(&mut line).await?;
        ensure!(length > 0, "Valkey closed the connection");
        Ok(line.trim_end().to_owned())
    }
}
