//! The upper limit of the HTTP comparison: axum serving a constant response. As in gcache, each core has its own
//! runtime, and connections are distributed among them.

use std::io;
use std::net::SocketAddr;

use anyhow::Context;
use axum::Router;
use axum::routing::get;
use axum::serve::Listener;
use gcache::net::{Cores, listen};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Receiver, channel};

/// The size of the listen backlog, and of each core's queue of accepted connections.
const BACKLOG: u32 = 4096;

/// The connections that one core serves.
struct Dealt {
    accepted: Receiver<(std::net::TcpStream, SocketAddr)>,
    address: SocketAddr,
}

impl Listener for Dealt {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let Some((stream, from)) = self.accepted.recv().await else {
                // The process is exiting.
                std::future::pending::<()>().await;
                continue;
            };
            if let Ok(stream) = TcpStream::from_std(stream) {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Serves a fixed-size response to every request, on the given number of cores, until the process exits.
pub(crate) async fn serve(
    address: SocketAddr,
    workers: usize,
    value_bytes: usize,
) -> anyhow::Result<()> {
    let listener = listen(address, "the ceiling", BACKLOG)?;
    let constant: &'static str = Box::leak("x".repeat(value_bytes).into_boxed_str());
    let app = Router::new().route("/v1/rows/{key}", get(async move || constant));
    let cores = Cores::start(workers)?;
    let mut inboxes = Vec::new();
    for core in cores.iter() {
        let (inbox, accepted) = channel(BACKLOG as usize);
        let serving = axum::serve(Dealt { accepted, address }, app.clone());
        core.runtime().spawn(serving.into_future());
        inboxes.push(inbox);
    }
    for inbox in inboxes.iter().cycle() {
        let (stream, from) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let passed = inbox.send((stream.into_std()?, from)).await;
        passed.context("its core serves until the process ends")?;
    }
    Ok(())
}
