//! TCP listeners, incoming and outgoing connections, and the worker threads that serve them.
//!
//! Listeners are bound before a role starts. Incoming connections are limited in number, and outgoing ones use the
//! process's own address as their source.

mod accept;
mod affinity;
mod caller;
mod connect;
mod cores;
mod delegate;
mod expiry;
mod grpc;
mod handshake;
mod pings;
pub mod race;
pub mod resolve;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

pub use accept::AcceptedHandoff;
pub use accept::{Accepted, incoming};
pub(crate) use affinity::Placement;
pub use affinity::{Affinity, MobileStream};
pub use caller::AllowedRoles;
pub use caller::{
    Caller, ClusterName, Connection, DEFAULT_CLUSTER, Gate, is_other_name, speaks_for,
};
pub use connect::{chain, dial, open};
pub use connect::{open_within, root_cause};
pub(crate) use cores::THREAD_PREFIX;
pub use cores::{Core, Cores};
pub use cores::{Handoff, PipelineGuard};
pub use expiry::Expiry;
pub use grpc::PerConnection;
pub use handshake::PendingHandshakes;
pub use handshake::secured;
pub use pings::PING;
pub use pings::serve_pings_with_limits;
pub use race::race;
pub use resolve::resolve;

/// The default listen backlog. The kernel caps it at `net.core.somaxconn`.
pub const BACKLOG: u32 = 1024;

/// Binding a listener failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} for {purpose}: {reason}")]
pub struct BindError {
    /// The requested address.
    pub address: SocketAddr,
    /// The listener's name in error messages.
    pub purpose: &'static str,
    reason: String,
}

/// Listens on `address` with `backlog`; `purpose` names the port in the error.
///
/// # Errors
/// [`BindError`], with the address and a remedy.
pub fn listen(
    address: SocketAddr,
    purpose: &'static str,
    backlog: u32,
) -> Result<TcpListener, BindError> {
    let fail = |error: io::Error| BindError {
        address,
        purpose,
        reason: explain(&error),
    };
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )
    .map_err(fail)?;
    // Otherwise a restart would have to wait for the previous run's connections to leave `TIME_WAIT`.
    socket.set_reuse_address(true).map_err(fail)?;
    socket.set_nonblocking(true).map_err(fail)?;
    socket.bind(&address.into()).map_err(fail)?;
    socket
        .listen(i32::try_from(backlog).unwrap_or(i32::MAX))
        .map_err(fail)?;
    TcpListener::from_std(socket.into()).map_err(fail)
}

/// Raises the soft `RLIMIT_NOFILE` to the hard limit. Every connection needs a file descriptor, and the soft limit is
/// often 1024 for compatibility with `select`.
///
/// A failure is only logged, and leaves the limit unchanged.
pub fn raise_open_files() {
    match rlimit::increase_nofile_limit(u64::MAX) {
        Ok(limit) => tracing::debug!(limit, "raised the open file limit"),
        Err(error) => tracing::warn!(%error, "failed to raise the open file limit"),
    }
}

/// The number of file descriptors that this process may have open.
pub fn open_file_limit() -> usize {
    let limits = rlimit::Resource::NOFILE.get().ok();
    let soft = limits.and_then(|(soft, _)| usize::try_from(soft).ok());
    soft.unwrap_or(usize::MAX)
}

/// Returns a uniformly random 50% to 100% of `pause`, so that processes do not reconnect in lockstep.
#[must_use]
pub fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(0.5 + fastrand::f64() / 2.0)
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the port is in use by another process; stop that process or choose another port".into()
        }
        io::ErrorKind::AddrNotAvailable => {
            "the address is not available on this machine; choose another --host, and pass a NAT address as --advertise-host".into()
        }
        io::ErrorKind::PermissionDenied => {
            "permission denied; ports below 1024 require privileges".into()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_in_use_is_named_in_the_error() {
        let first = listen(([127, 0, 0, 1], 0).into(), "HTTP", BACKLOG).unwrap();
        let address = first.local_addr().unwrap();
        let error = listen(address, "HTTP", BACKLOG).unwrap_err().to_string();
        assert!(error.contains(&address.to_string()), "{error}");
        assert!(error.contains("in use"), "{error}");
    }
}
