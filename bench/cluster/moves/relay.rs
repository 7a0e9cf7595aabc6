//! A TCP relay that adds network latency.
//!
//! Each chunk is delayed from its own arrival, so throughput is unaffected, unlike with `pg_sleep` in the statement.
//! It uses threads because Tokio's timers have millisecond resolution.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use crate::testkit::wait::pause;

/// The limit on delayed chunks per connection and direction. Beyond it, the sender blocks.
const MAX_QUEUED_CHUNKS: usize = 1024;

/// The maximum size of a chunk.
const READ_BYTES: usize = 64 << 10;

/// Accepts connections until it is dropped. Open connections last until either end closes them.
pub(crate) struct Relay {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

/// A delivery time, and the bytes to deliver.
type Chunk = (Instant, Vec<u8>);

impl Relay {
    /// Relays a free port of `host` to `server`, with a delay of `one_way` in each direction.
    pub(crate) fn start(
        host: Ipv4Addr,
        server: SocketAddr,
        one_way: Duration,
    ) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((host, 0)).context("the relay's address is taken")?;
        let address = listener.local_addr()?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&is_stopped);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                // On failure, the client sees a closed connection.
                let _connected = stream.and_then(|client| connect(client, server, one_way));
            }
        });
        Ok(Self {
            address,
            is_stopped,
        })
    }

    /// The listening address.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // Wakes the listener so that it sees the flag.
        let _woken = TcpStream::connect(self.address);
    }
}

fn connect(client: TcpStream, server: SocketAddr, one_way: Duration) -> std::io::Result<()> {
    let upstream = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    forward(client.try_clone()?, upstream.try_clone()?, one_way);
    forward(upstream, client, one_way);
    Ok(())
}

/// Starts the two threads that forward one direction.
fn forward(from: TcpStream, to: TcpStream, one_way: Duration) {
    let (sender, receiver) = sync_channel(MAX_QUEUED_CHUNKS);
    thread::spawn(move || read_chunks(from, &sender, one_way));
    thread::spawn(move || write_chunks(to, &receiver));
}

fn read_chunks(mut from: TcpStream, chunks: &SyncSender<Chunk>, one_way: Duration) {
    let mut buffer = vec![0; READ_BYTES];
    while let Ok(read) = from.read(&mut buffer) {
        let chunk = (Instant::now() + one_way, buffer[..read].to_vec());
        if read == 0 || chunks.send(chunk).is_err() {
            return;
        }
    }
}

fn write_chunks(mut to: TcpStream, chunks: &Receiver<Chunk>) {
    for (due, bytes) in chunks {
        let left = due.saturating_duration_since(Instant::now());
        if !left.is_zero() {
            pause(left);
        }
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    // It may be closed already.
    let _closed = to.shutdown(Shutdown::Both);
}
