//! Mutual TLS (mTLS) between the processes of a cluster.
//!
//! It covers all connections to the gRPC and Raft ports, unless `tls.mode` is `off`. Both ends present a certificate
//! with their cluster, role and name ([`Identity`]), which must be signed by a CA for that role. A process with a
//! bundle issues its own short-lived certificate. A certificate from an external CA is reloaded when its file changes.
//! Without mTLS, both ends of a loopback connection check each other's user instead (`peer_authentication`).
//!
//! ```text
//! bundle or files → source → credentials (certificate, trusted CAs) → periodic renewal
//!                                  ↓
//!              connect · accept → Stream, closed when the peer's certificate expires
//! ```

mod authority;
mod bundle;
mod client_credentials;
mod credentials;
mod database;
mod frontend_tls;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod identity;
mod metrics;
mod peer_authentication;
mod readiness;
mod renewal;
mod roots;
mod server_proof;
mod source;
mod stream;
mod trust;

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use self::bundle::{Bundles, Step, issue, new_bundles, rotate};
pub use self::client_credentials::ClientCredentials;
use self::credentials::Credentials;
pub use self::database::{
    DatabaseCa, DatabaseRoots, DatabaseVerifier, public_key, server_end_point,
};
pub use self::frontend_tls::{FrontendTls, TlsService};
pub use self::identity::{Identity, Role};
use self::metrics::Metrics;
use self::peer_authentication::PeerAuthentication;
pub use self::peer_authentication::{belongs_to_other_user, is_own_user, is_trusted_user};
pub use self::roots::cryptography;
pub use self::server_proof::ProofError;
pub(crate) use self::server_proof::{MAX_PROOF_BYTES, ProofRequest};
use self::source::Source;
pub use self::source::{pem_error, pem_text, read_token_file, read_variable};
pub use self::stream::{Peer, Stream};
pub(crate) use self::trust::Refusal;
use crate::clock::calendar;
use crate::config::{TlsConfig, TlsMode};

/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections are replaced within this time after the CA or certificate files change.
const RECONNECT_WINDOW: Duration = Duration::from_secs(5);

/// After a renewal, reconnects are spread over the certificate's lifetime divided by this number.
const RECONNECT_SPREAD_DIVISOR: u32 = 20;

/// A TLS configuration error that the operator must correct.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// Plaintext on a non-loopback address was not explicitly allowed.
    #[error(
        "refusing to use plaintext on non-loopback address {0}: set tls.bundle (create bundles with `gcache \
         certs new`), or set tls.mode=off; to accept only clients from other hosts, set frontend.host instead of --host"
    )]
    Plain(IpAddr),
    /// A file or a variable cannot be read.
    #[error("{setting}: cannot read {place}: {reason}")]
    Unreadable {
        /// The name of the setting.
        setting: &'static str,
        /// The file or variable.
        place: String,
        /// The cause.
        reason: String,
    },
    /// The bundle is malformed.
    #[error("tls.bundle is not a valid bundle from `gcache certs new`: {0}")]
    Bundle(String),
    /// The bundle is for another role.
    #[error("tls.bundle is for role {theirs:?}, but this process has role {own:?}")]
    OtherRole {
        /// The role of this process.
        own: &'static str,
        /// The role of the bundle.
        theirs: &'static str,
    },
    /// A CA belongs to another cluster.
    #[error("tls: a CA belongs to cluster {theirs:?}, but cluster.name is {own:?}")]
    OtherCluster {
        /// The name of this cluster.
        own: String,
        /// The cluster name in the CA's certificate.
        theirs: String,
    },
    /// A CA certificate is invalid.
    #[error("tls: invalid CA certificate: {0}")]
    Authority(String),
    /// Peers would reject this process's certificate.
    #[error("tls: peers would reject this process: {0}")]
    Own(String),
    /// The token is not a valid header value.
    #[error("the token contains characters that are not allowed in a header")]
    Token,
    /// The client-facing certificate of this setting cannot be loaded.
    #[error("failed to load {0}: {1}")]
    Front(&'static str, String),
    /// Certificate generation failed.
    #[error("tls: failed to generate a certificate: {0}")]
    Making(#[from] rcgen::Error),
}

/// A cluster-internal port, which determines the roles that may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The Raft port, for nodes only.
    Raft,
    /// The gRPC port, for all roles. Each method performs its own authorization.
    Grpc,
}

impl Port {
    const ALL: [Self; 2] = [Self::Raft, Self::Grpc];

    fn allowed_roles(self) -> &'static [Role] {
        match self {
            Self::Raft => &[Role::Node],
            Self::Grpc => &Role::ALL,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Grpc => "grpc",
        }
    }
}

/// A process's mTLS certificate and trusted CAs, shared between clones. The default is plaintext.
#[derive(Clone, Default)]
pub struct Security {
    tls: Option<Arc<TlsState>>,
    /// Set if the users of incoming plaintext connections are checked.
    peers: Option<Arc<PeerAuthentication>>,
    /// Set if the users of loopback servers are checked: those that are trusted besides root and this process's.
    server_users: Option<Arc<[u32]>>,
}

struct TlsState {
    is_migrating: bool,
    source: Source,
    identity: Identity,
    lifetime: Duration,
    current: watch::Sender<Arc<Credentials>>,
    metrics: OnceLock<Metrics>,
    /// Why the latest reload has failed.
    reload_error: parking_lot::Mutex<Option<String>>,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Security({})", self.mode())
    }
}

impl PartialEq for Security {
    fn eq(&self, other: &Self) -> bool {
        match (&self.tls, &other.tls) {
            (None, None) => true,
            (Some(left), Some(right)) => Arc::ptr_eq(left, right),
            _ => false,
        }
    }
}

impl Eq for Security {}

impl Security {
    /// Loads the credentials that `tls` configures for `identity`, whose source address is `address`. Reads files.
    ///
    /// # Errors
    /// [`SecurityError`].
    pub fn from_config(
        tls: &TlsConfig,
        identity: Identity,
        address: IpAddr,
    ) -> Result<Self, SecurityError> {
        let source = Source::from_config(tls);
        let (source, is_migrating) = match (tls.mode, source) {
            (TlsMode::Off, _) => return Ok(Self::default()),
            (TlsMode::Auto, None) if address.is_loopback() => return Ok(Self::default()),
            // Only `auto` gets here: configuration validation requires a source for the other modes.
            (_, None) => return Err(SecurityError::Plain(address)),
            (mode, Some(source)) => (source, mode == TlsMode::Migrate),
        };
        let credentials = Credentials::new(source.read()?, &identity, tls.lifetime, calendar())?;
        let state = TlsState {
            is_migrating,
            source,
            identity,
            lifetime: tls.lifetime,
            current: watch::Sender::new(Arc::new(credentials)),
            metrics: OnceLock::new(),
            reload_error: parking_lot::Mutex::default(),
        };
        Ok(Self {
            tls: Some(Arc::new(state)),
            ..Self::default()
        })
    }

    /// If `is_enabled`, accepts plaintext connections only from root and the user of this process. The ports must be on
    /// loopback.
    pub fn checking_clients(mut self, is_enabled: bool) -> Self {
        let accepts_plaintext = !self.is_on() || self.is_migrating();
        self.peers = (is_enabled && accepts_plaintext).then(Arc::default);
        self
    }

    /// If `is_enabled`, uses a plaintext connection to a loopback port only if root or the user of this process listens
    /// there. Any user can take the port of a stopped node.
    pub fn checking_servers(mut self, is_enabled: bool) -> Self {
        self.server_users = is_enabled.then(Arc::default);
        self
    }

    /// As [`Self::checking_servers`], but also trusts `users`.
    pub fn trusting_servers_of(mut self, users: &[u32]) -> Self {
        self.server_users = Some(users.into());
        self
    }

    /// Whether the user of an incoming plaintext connection is checked.
    pub fn authenticates_peers(&self) -> bool {
        self.peers.is_some()
    }

    /// Whether the user of a plaintext connection to `port` is allowed.
    pub(crate) async fn admits_user(&self, stream: &TcpStream, port: Port) -> bool {
        match &self.peers {
            Some(peers) => peers.admits(stream, port).await,
            None => true,
        }
    }

    /// Checks the user at the other end of an outgoing connection, if it is plaintext.
    ///
    /// # Errors
    /// The user is not allowed, or cannot be identified.
    pub async fn check_server(&self, stream: Stream) -> std::io::Result<Stream> {
        match stream.into_plain() {
            Ok(plain) => {
                if let Some(users) = &self.server_users {
                    peer_authentication::check_server(&plain, users).await?;
                }
                Ok(Stream::plain(plain))
            }
            Err(encrypted) => Ok(encrypted),
        }
    }

    /// Like [`Self::from_config`], but takes the role and name from the bundle or certificate. This lets an operator run a
    /// command with a node's credentials.
    ///
    /// # Errors
    /// [`SecurityError`].
    pub fn from_certificate(
        tls: &TlsConfig,
        identity: Identity,
        address: IpAddr,
    ) -> Result<Self, SecurityError> {
        let role_and_name = match Source::from_config(tls) {
            Some(source) => credentials::role_and_name(&source.read()?),
            None => None,
        };
        let identity = match role_and_name {
            Some((role, name)) => Identity {
                role,
                name: name.unwrap_or_else(|| identity.name.clone()),
                ..identity
            },
            None => identity,
        };
        Self::from_config(tls, identity, address)
    }

    /// The mode in force: `off`, `migrate` or `required`.
    #[must_use]
    pub fn mode(&self) -> &'static str {
        match &self.tls {
            None => "off",
            Some(shared) if shared.is_migrating => "migrate",
            Some(_) => "required",
        }
    }

    /// Whether connections may be encrypted.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether plaintext is allowed with peers that do not support TLS.
    #[must_use]
    pub fn is_migrating(&self) -> bool {
        self.tls.as_ref().is_some_and(|shared| shared.is_migrating)
    }

    /// Performs the client handshake with a node. Returns a plaintext stream if TLS is off.
    ///
    /// # Errors
    /// The peer is not a node of this cluster, does not support TLS, or times out.
    pub async fn connect(&self, stream: TcpStream) -> std::io::Result<Stream> {
        let Some(shared) = &self.tls else {
            return Ok(Stream::plain(stream));
        };
        let config = Arc::clone(&shared.current.borrow().client_config);
        // The server name is a placeholder. The peer is verified by the identity in its certificate.
        let name = ServerName::try_from("gcache").expect("a valid DNS name");
        let handshake = TlsConnector::from(config).connect(name, stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Stream::encrypted(stream.into(), shared.current.subscribe())
    }

    /// Performs the server handshake for a connection to `port`.
    ///
    /// # Errors
    /// The reason for rejecting the peer. Rejections are counted, and logged at a limited rate.
    pub async fn accept(&self, stream: TcpStream, port: Port) -> Result<Stream, Refusal> {
        let shared = self.tls.as_ref().ok_or(Refusal::Failed)?;
        let from = stream.peer_addr().ok();
        let config = shared.current.borrow().server_config(port);
        let handshake = TlsAcceptor::from(config).accept(stream);
        let accepted = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => {
                let stream = Stream::encrypted(stream.into(), shared.current.subscribe());
                stream.map_err(|_| Refusal::Failed)
            }
            // The peer stopped waiting, as it does while this node is not a member yet.
            Ok(Err(error))
                if port == Port::Raft
                    && error.get_ref().is_none_or(|it| !it.is::<rustls::Error>()) =>
            {
                return Err(Refusal::Failed);
            }
            Ok(Err(error)) => Err(refusal(&error)),
            Err(_) => Err(Refusal::Failed),
        };
        if let Some(metrics) = shared.metrics.get() {
            match &accepted {
                Ok(_) => metrics.accepted(port, true),
                Err(refusal) => metrics.refused(port, *refusal, from),
            }
        }
        accepted
    }

    /// Returns whether a plaintext connection to `port` is allowed, and records the result in the metrics.
    #[must_use]
    pub(crate) fn admits_plain(&self, stream: &TcpStream, port: Port) -> bool {
        let Some(shared) = &self.tls else {
            return true;
        };
        if let Some(metrics) = shared.metrics.get() {
            if shared.is_migrating {
                metrics.accepted(port, false)
            } else {
                metrics.refused(port, Refusal::PlainText, stream.peer_addr().ok())
            }
        }
        shared.is_migrating
    }

    /// Resolves when a currently open connection should be replaced: after this process gets a new certificate, or
    /// shortly before the peer's expires at `until`. Never resolves if TLS is off.
    pub(crate) async fn replaces(&self, until: Option<SystemTime>) {
        let Some(shared) = &self.tls else {
            return std::future::pending().await;
        };
        let mut current = shared.current.subscribe();
        let before = Arc::clone(&current.borrow());
        let remaining = until.map(|until| until.duration_since(calendar()).unwrap_or_default());
        let remaining = remaining.unwrap_or(renewal::MAX_SLEEP);
        tokio::select! {
            _ = current.changed() => {}
            () = sleep((remaining - remaining / 10).min(renewal::MAX_SLEEP)) => {}
        }
        let spread = if current.borrow().pem == before.pem {
            (shared.lifetime / RECONNECT_SPREAD_DIVISOR).min(remaining / RECONNECT_SPREAD_DIVISOR)
        } else {
            // The connection's certificates may soon stop being trusted.
            RECONNECT_WINDOW
        };
        sleep(spread.mul_f64(fastrand::f64())).await;
    }
}

/// Classifies a handshake error.
fn refusal(error: &std::io::Error) -> Refusal {
    let source = error.get_ref().and_then(|source| source.downcast_ref());
    source.map_or(Refusal::Failed, Refusal::from_error)
}
