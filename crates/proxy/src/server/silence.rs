//! Detects a server that no longer acknowledges a connection's data.
//!
//! The client's TCP options end at the proxy, and keepalives run only while no data is outstanding. `TCP_USER_TIMEOUT`
//! would also end a connection whose server is too busy with a long statement to read the rest of a pipeline.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use gcache_runtime::sock_diag::{SocketId, SocketInfo};

/// With one pause and one connection attempt, this stays below a minute.
const MAX_SILENCE: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Each new connection costs the server a process.
const PAUSE_AFTER_CONNECTING: Duration = Duration::from_secs(20);

/// A single packet may have been lost, or may still be on its way.
const MIN_UNANSWERED: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
enum Delivery {
    Complete,
    Pending,
    /// The kernel's probes of a closed window are up to two minutes apart, so their absence proves nothing.
    Unknown,
    Failed,
}

fn delivery(state: &SocketInfo) -> Delivery {
    if state.queued_bytes == 0 {
        Delivery::Complete
    } else if state.silence < MAX_SILENCE {
        Delivery::Pending
    } else if state.unanswered >= MIN_UNANSWERED {
        Delivery::Failed
    } else if state.is_window_closed {
        Delivery::Unknown
    } else {
        Delivery::Pending
    }
}

/// Returns true once the server has acknowledged all data or the socket is closed, and false if it is silent.
pub(super) async fn is_delivered(socket: SocketId) -> bool {
    loop {
        sleep(PAUSE).await;
        match socket.query().map(|it| delivery(&it)) {
            Ok(Delivery::Complete) => return true,
            Ok(Delivery::Failed) => return false,
            Ok(Delivery::Unknown) if is_reachable(socket.remote).await => {
                sleep(PAUSE_AFTER_CONNECTING).await;
            }
            Ok(Delivery::Unknown) => return false,
            Err(error) if error.kind() == ErrorKind::NotFound => return true,
            Ok(Delivery::Pending) | Err(_) => {}
        }
    }
}

async fn is_reachable(server: SocketAddr) -> bool {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await;
    connected.is_ok_and(|it| !it.is_err_and(|error| is_silence(error.kind())))
}

/// Whether a socket's error means that the peer has not answered.
pub(super) fn is_silence(error: ErrorKind) -> bool {
    matches!(
        error,
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_packets_without_an_answer_prove_silence() {
        for (queued_bytes, seconds, unanswered, is_window_closed, expected) in [
            (0, 100, 5, false, Delivery::Complete),
            (9, 39, 7, false, Delivery::Pending),
            (9, 40, 7, false, Delivery::Failed),
            (9, 100, 0, false, Delivery::Pending),
            (9, 100, 1, true, Delivery::Unknown),
            (9, 100, 2, true, Delivery::Failed),
        ] {
            let state = SocketInfo {
                queued_bytes,
                silence: Duration::from_secs(seconds),
                unanswered,
                is_window_closed,
                ..SocketInfo::default()
            };
            assert_eq!(delivery(&state), expected, "{state:?}");
        }
    }
}
