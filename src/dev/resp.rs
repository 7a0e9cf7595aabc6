//! Selects the Redis protocol port of `gcache dev`.

use std::net::IpAddr;

use tokio::net::TcpListener;

use crate::startup::DEFAULT_RESP_PORT;
use gcache_runtime::config::{PortChoice, RuntimeConfig};
use gcache_runtime::net::{BindError, listen};

/// Binds the port, or returns `None` if it is off.
///
/// An explicitly configured port must be free. If the default port is in use, an ephemeral port is bound, so that
/// several clusters can share a machine. Call this after binding the other listeners, which may use the default port.
pub(super) fn bind(
    config: &RuntimeConfig,
    host: IpAddr,
    choice: PortChoice,
) -> Result<Option<TcpListener>, BindError> {
    let bind = |port: u16| {
        let address = (host, port).into();
        listen(address, "RESP (--resp-port)", config.frontend.backlog)
    };
    let listener = match choice {
        PortChoice::Off => return Ok(None),
        PortChoice::Number(port) => bind(port),
        // A cluster on an ephemeral HTTP port, as in tests, leaves the default port free for the developer's cluster.
        PortChoice::Auto if config.frontend.port == 0 => bind(0),
        PortChoice::Auto => bind(DEFAULT_RESP_PORT).or_else(|error| {
            tracing::warn!(address = %error.address, "the default RESP port is unavailable, using a free port");
            bind(0)
        }),
    };
    listener.map(Some)
}
