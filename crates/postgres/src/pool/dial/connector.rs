//! Opens a socket to one server, negotiates TLS and authenticates. Every connection to PostgreSQL starts here.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::TlsConnector;

use super::dedicated::Purpose;
use super::login_error::LoginError;
use super::metered::Metered;
use super::opened::Driver;
use super::replication::{self, Handover, Negotiated, Transport};
use super::upstream::Duplex;
use crate::pool::passfile::{self, UserMatch};
use crate::pool::permits::Permit;
use crate::pool::socket::Socket;
use crate::pool::tls::{TlsContext, TlsError};
use crate::timelines::Meter;
use crate::url::{self, Address, Endpoint};
use gcache_runtime::config::redact_path;
use gcache_runtime::task::boxed;

const NO_TLS: &str =
    "the server does not support TLS, which sslmode requires; set ssl = on in PostgreSQL";

const BAD_NAME: &str =
    "the host is not a valid name for TLS; use a DNS name or a complete IP address";

/// Connects with the certificates and the password file of one connection string. Clones share them.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) tls: Arc<TlsContext>,
    passfile: Option<PathBuf>,
    meter: Option<Meter>,
}

/// An authenticated connection. It closes when dropped.
pub(crate) struct Connected {
    pub(crate) client: Client,
    pub(super) driver: Driver,
    /// The transport of a replication connection.
    pub(super) handover: Option<Handover>,
    pub(super) is_encrypted: bool,
}

impl Connected {
    /// Ends the session cleanly, so that the server does not log a lost connection.
    pub(crate) async fn close(self) {
        drop(self.client);
        self.driver.finish().await;
    }
}

/// A socket on which the next step is the TLS handshake if `is_encrypted`, and otherwise the startup message.
pub(super) struct Channel {
    socket: Socket,
    tls: Arc<TlsContext>,
    /// The server's name for TLS.
    name: String,
    is_encrypted: bool,
    meter: Option<Meter>,
}

impl Connector {
    /// Reads the files of `address`, and logs its notices. Performs blocking file I/O.
    ///
    /// # Errors
    /// A certificate or a key is unusable.
    pub(crate) fn new(address: &Address) -> Result<Self, TlsError> {
        let server = address.describe();
        if !address.inherited.is_empty() {
            let variables = address.inherited.join(",");
            tracing::info!(%server, %variables, "using connection parameters from the environment");
        }
        let exposed = address
            .passfile
            .as_deref()
            .filter(|path| passfile::is_exposed(path));
        let exposed = exposed.map(|path| {
            format!(
                "ignoring {}, which other users can access; run chmod 600 on it",
                redact_path(path)
            )
        });
        for notice in address.notices.iter().chain(&exposed) {
            tracing::warn!(%server, %notice, "check the connection string");
        }
        Self::unlogged(address)
    }

    /// Like [`new`](Self::new), for a connection that precedes those which log the notices.
    pub(crate) fn unlogged(address: &Address) -> Result<Self, TlsError> {
        Ok(Self {
            tls: Arc::new(TlsContext::new(&address.tls)?),
            passfile: address.passfile.clone(),
            meter: None,
        })
    }

    /// A connector whose SQL connections count all their statements as gcache's own.
    pub(super) fn metered(&self, meter: &Meter) -> Self {
        Self {
            meter: Some(meter.clone()),
            ..self.clone()
        }
    }

    /// Logs in at `endpoint`. With `sslmode=prefer`, it tries again without TLS if `pg_hba.conf` rejects the first login.
    pub(crate) async fn log_in(
        &self,
        mut config: Config,
        endpoint: &Endpoint,
        permit: &Arc<Permit>,
        purpose: Purpose,
    ) -> Result<Connected, LoginError> {
        if let (None, Some(path)) = (config.get_password(), &self.passfile)
            && let Some(password) =
                passfile::password(path, &config, endpoint, UserMatch::Any).await
        {
            config.password(password);
        }
        let channel = self.open(&config, endpoint, permit).await?;
        let may_retry = channel.is_encrypted && config.get_ssl_mode() == SslMode::Prefer;
        let first_error = match boxed(channel.log_in(config.clone(), purpose)).await {
            Err(error) if may_retry && error.is_rejected_by_hba() => error,
            result => return result,
        };
        config.ssl_mode(SslMode::Disable);
        let channel = self.open(&config, endpoint, permit).await?;
        match boxed(channel.log_in(config, purpose)).await {
            Err(error) if error.is_rejected_by_hba() => Err(first_error),
            result => result,
        }
    }

    /// Connects, and asks for TLS unless `config` disables it. As in libpq, a Unix socket never has TLS.
    pub(super) async fn open(
        &self,
        config: &Config,
        endpoint: &Endpoint,
        permit: &Arc<Permit>,
    ) -> io::Result<Channel> {
        let mode = match endpoint.host {
            Host::Tcp(_) => config.get_ssl_mode(),
            Host::Unix(_) => SslMode::Disable,
        };
        let mut socket = Socket::connect(endpoint, config, Arc::clone(permit)).await?;
        let is_encrypted = mode != SslMode::Disable && request_tls(&mut socket).await?;
        let refusal = |message| io::Error::new(io::ErrorKind::InvalidData, message);
        if !is_encrypted && mode == SslMode::Require {
            return Err(refusal(NO_TLS));
        }
        let mut name = endpoint.name();
        if is_encrypted {
            self.tls.reload().await;
            // The resolver accepts more than TLS does, such as `127.1`. An address is never sent to the server.
            if ServerName::try_from(name).is_err() {
                if self.tls.mode() == url::SslMode::VerifyFull {
                    return Err(refusal(BAD_NAME));
                }
                name = "0.0.0.0";
            }
        }
        Ok(Channel {
            socket,
            tls: Arc::clone(&self.tls),
            name: name.to_owned(),
            is_encrypted,
            meter: self.meter.clone(),
        })
    }
}

/// Returns whether the server agrees to start TLS.
async fn request_tls(socket: &mut Socket) -> io::Result<bool> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    Ok(socket.read_u8().await? == b'S')
}

impl Channel {
    pub(super) fn local_address(&self) -> Option<SocketAddr> {
        self.socket.local_address
    }

    fn handshake(&self) -> <MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect {
        let Ok(handshake) =
            MakeTlsConnect::<Socket>::make_tls_connect(&mut self.tls.connector(), &self.name);
        handshake
    }

    /// Like [`Self::into_transport`], with the server's certificate, which the driver's transport hides.
    pub(super) async fn into_stream(
        self,
    ) -> io::Result<(Box<dyn Duplex>, Option<CertificateDer<'static>>)> {
        if !self.is_encrypted {
            return Ok((Box::new(self.socket), None));
        }
        let name = ServerName::try_from(self.name).map_err(io::Error::other)?;
        let stream =
            (TlsConnector::from(Arc::new(self.tls.config())).connect(name, self.socket)).await?;
        let certificate =
            (stream.get_ref().1.peer_certificates()).and_then(|it| it.first().cloned());
        Ok((Box::new(stream), certificate))
    }

    /// Performs the TLS handshake, if there is one.
    pub(super) async fn into_transport(self) -> io::Result<Transport> {
        if self.is_encrypted {
            Ok(Box::new(self.handshake().connect(self.socket).await?))
        } else {
            Ok(Box::new(self.socket))
        }
    }

    async fn log_in(self, mut config: Config, purpose: Purpose) -> Result<Connected, LoginError> {
        let is_encrypted = self.is_encrypted;
        let (client, driver, handover) = if purpose == Purpose::Replication {
            replication::connect(config, self.into_transport().await?).await?
        } else if let Some(meter) = self.meter.clone() {
            // The meter must be above TLS, so the driver gets a transport that has negotiated it.
            config.ssl_negotiation(SslNegotiation::Direct);
            config.ssl_mode(SslMode::Require);
            let transport = Metered::new(self.into_transport().await?, meter);
            let (client, connection) = boxed(config.connect_raw(transport, Negotiated)).await?;
            (client, Driver::spawn(connection), None)
        } else {
            // With these options the driver does not ask for TLS again.
            config.ssl_negotiation(SslNegotiation::Direct);
            config.ssl_mode(if is_encrypted {
                SslMode::Require
            } else {
                SslMode::Disable
            });
            let handshake = self.handshake();
            let (client, connection) = config.connect_raw(self.socket, handshake).await?;
            (client, Driver::spawn(connection), None)
        };
        Ok(Connected {
            client,
            driver,
            handover,
            is_encrypted,
        })
    }
}
