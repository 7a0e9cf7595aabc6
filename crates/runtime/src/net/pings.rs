//! Liveness pings, on dedicated connections served by a dedicated thread.
//!
//! In a CPU-starved process, a ping on the main runtime can queue behind thousands of tasks. A mostly idle thread is
//! scheduled within milliseconds, so its response shows that the process is alive, regardless of load.
//!
//! A ping connection uses the gRPC port and starts with [`PING`], which HTTP/2 never does. Every byte is echoed.

use std::io;
use std::time::Duration;

use futures_util::stream::{Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::accept::{Accepted, FIRST_BYTES_TIMEOUT};

/// The byte of a ping and of its response.
pub const PING: u8 = b'?';

/// Maximum number of pings echoed per system call. A peer normally has one outstanding.
const BATCH_SIZE: usize = 16;

/// Idle timeout of a ping connection. Peers ping every 20 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Capacity of the connection queue to the ping thread.
const QUEUE_CAPACITY: usize = 64;

/// Returns the gRPC connections of `incoming`, and serves up to `peers` ping connections on a dedicated thread.
/// Up to `max` connections may wait for their first byte.
///
/// The thread exits once the stream is dropped and its connections have closed. If it cannot be started, ping
/// connections are closed.
pub fn serve_pings_with_limits(
    incoming: impl Stream<Item = io::Result<Accepted>> + Send,
    peers: usize,
    max: usize,
) -> impl Stream<Item = io::Result<Accepted>> + Send {
    let (ping_sender, ping_receiver) = mpsc::channel(QUEUE_CAPACITY);
    let thread = std::thread::Builder::new().name("pings".into());
    if let Err(error) = thread.spawn(move || serve_pings(ping_receiver, peers)) {
        tracing::warn!(%error, "failed to start the ping thread, ping connections will be closed");
    }
    incoming
        .map(move |accepted| dispatch(accepted, ping_sender.clone()))
        .buffer_unordered(max)
        .filter_map(std::future::ready)
}

/// Dispatches a connection by its first byte. Returns `None` for a ping connection, or if no byte arrives.
async fn dispatch(
    accepted: io::Result<Accepted>,
    ping_sender: mpsc::Sender<Accepted>,
) -> Option<io::Result<Accepted>> {
    let accepted = match accepted {
        Ok(accepted) => accepted,
        Err(error) => return Some(Err(error)),
    };
    let mut first = [0];
    let peeked = timeout(FIRST_BYTES_TIMEOUT, accepted.plain()?.peek(&mut first)).await;
    if !matches!(peeked, Ok(Ok(1))) {
        return None;
    }
    if first != [PING] {
        return Some(Ok(accepted));
    }
    // The connection is closed if the queue is full or the thread is not running.
    let _closed = ping_sender.try_send(accepted);
    None
}

/// Runs the ping thread, which serves at most `max` connections.
fn serve_pings(mut ping_receiver: mpsc::Receiver<Accepted>, max: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            return tracing::warn!(%error, "failed to start the ping runtime, ping connections will be closed");
        }
    };
    runtime.block_on(async {
        let mut open = JoinSet::new();
        while let Some(accepted) = ping_receiver.recv().await {
            while open.try_join_next().is_some() {}
            // The task ends when the peer disconnects. An error is treated as a disconnect.
            if open.len() < max {
                open.spawn(echo(accepted));
            }
        }
        // Keep responding during shutdown, while peers are still connected.
        while open.join_next().await.is_some() {}
    });
}

async fn echo(accepted: Accepted) -> io::Result<()> {
    // Move the socket to this thread's runtime, and release its gRPC connection permit.
    let Some(stream) = accepted.into_stream() else {
        return Ok(());
    };
    let mut stream = TcpStream::from_std(stream.into_std()?)?;
    let mut pings = [0; BATCH_SIZE];
    loop {
        let read = timeout(IDLE_TIMEOUT, stream.read(&mut pings)).await??;
        if read == 0 {
            return Ok(());
        }
        stream.write_all(&pings[..read]).await?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::super::{incoming, open};
    use super::*;

    #[tokio::test]
    async fn pings_are_answered_while_the_runtime_is_busy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let accepted = incoming(listener, 4, ::metrics::Gauge::noop());
        let mut accepted = Box::pin(serve_pings_with_limits(accepted, 4, 4));
        let from = std::net::Ipv4Addr::LOCALHOST.into();
        let mut ping_stream = open("127.0.0.1", port, from).await.unwrap();
        let mut grpc_stream = open("127.0.0.1", port, from).await.unwrap();
        ping_stream.write_all(&[PING]).await.unwrap();
        grpc_stream.write_all(b"PRI * HTTP/2.0").await.unwrap();
        let mut server_stream = accepted.next().await.unwrap().unwrap();
        let mut received = [0; 14];
        server_stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"PRI * HTTP/2.0", "dispatch consumes no bytes");
        assert_eq!(ping_stream.read_u8().await.unwrap(), PING);
        // From here on this thread, which is the whole runtime, is blocked.
        let mut ping_stream = ping_stream.into_std().unwrap();
        ping_stream.set_nonblocking(false).unwrap();
        for _ in 0..3 {
            let mut pong = [0];
            io::Write::write_all(&mut ping_stream, &[PING]).unwrap();
            io::Read::read_exact(&mut ping_stream, &mut pong).unwrap();
            assert_eq!(pong, [PING]);
        }
    }
}
