//! Who may speak to whom: mutual TLS between the processes of a cluster.
//!
//! Every connection of the gRPC port and of the Raft port goes through here, unless `tls.mode` is `off`: both ends show
//! a certificate that names their cluster, role and name ([`Identity`]), and believe only authorities that vouch for
//! that role. A process that has its role's bundle makes its own short-lived certificate; one that has a
//! certificate of a company's authority reads it again when the file changes.
//!
//! ```text
//! bundle or files → source → credentials (certificate, whom it believes) → keeper renews them
//!                                  ↓
//!              connect · accept → Stream, which ends with its peer's certificate
//! ```

mod authority;
mod bundle;
mod credentials;
mod front;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod identity;
mod keeper;
mod metrics;
mod roots;
mod source;
mod stream;
mod token_file;
mod trust;
mod visitor;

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

pub use self::bundle::{Bundles, ForeignFiles, Step, issue, new_bundles, rotate};
use self::credentials::Credentials;
pub use self::front::Front;
pub use self::identity::{Identity, Role};
use self::metrics::Metrics;
pub(crate) use self::roots::{ServerVerifier, TrustedCa};
use self::source::Source;
pub(crate) use self::source::{pem_error, pem_text, read_variable};
pub use self::stream::{Peer, Stream};
pub(crate) use self::token_file::read_token_file;
pub use self::trust::Refusal;
pub use self::visitor::Visitor;
use crate::clock::calendar;
use crate::config::{Tls, TlsMode};

/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections are replaced within this time after a process was given other authorities or another certificate.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);

/// Connections are replaced within this part of a certificate's life after it was renewed, so that not all are at once.
const SPREAD: u32 = 20;

/// What a process was given does not let it speak TLS. The operator's to correct.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// Plain text would leave the machine, and nobody has said that it may.
    #[error(
        "refusing to use plaintext on non-loopback address {0}: set tls.bundle (create bundles with `gcache \
         certs new`), or set tls.mode=off"
    )]
    Plain(IpAddr),
    /// A file or a variable cannot be read.
    #[error("{setting}: cannot read {place}: {reason}")]
    Unreadable {
        /// The setting that names it.
        setting: &'static str,
        /// What it names.
        place: String,
        /// Why.
        reason: String,
    },
    /// A bundle has something else in it.
    #[error("tls.bundle is not a valid bundle from `gcache certs new`: {0}")]
    Bundle(String),
    /// The bundle is of another role.
    #[error("tls.bundle is for role {theirs:?}, but this process has role {own:?}")]
    OtherRole {
        /// The role of this process.
        own: &'static str,
        /// The role of the bundle.
        theirs: &'static str,
    },
    /// An authority is of another cluster.
    #[error("tls: a CA belongs to cluster {theirs:?}, but cluster.name is {own:?}")]
    OtherCluster {
        /// The name of this cluster.
        own: String,
        /// The name that the authority has.
        theirs: String,
    },
    /// An authority cannot be used.
    #[error("tls: invalid CA certificate: {0}")]
    Authority(String),
    /// The process's own certificate would be believed by nobody.
    #[error("tls: peers would reject this process: {0}")]
    Own(String),
    /// A token with characters that no header has.
    #[error("the token contains characters that are not allowed in a header")]
    Token,
    /// What clients of the HTTP port would be shown.
    #[error("failed to load frontend.tls_certificate: {0}")]
    Front(String),
    /// A certificate could not be made.
    #[error("tls: failed to generate a certificate: {0}")]
    Making(#[from] rcgen::Error),
}

/// A port between processes, by whom it admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Raft: nodes alone.
    Raft,
    /// The data plane and control: each method looks at the role itself.
    Grpc,
}

impl Port {
    const ALL: [Self; 2] = [Self::Raft, Self::Grpc];

    fn admits(self) -> &'static [Role] {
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

/// What a process proves who it is with, and whom it believes. Clones are the same. The default is plain text.
#[derive(Clone, Default)]
pub struct Security(Option<Arc<Shared>>);

struct Shared {
    is_migrating: bool,
    source: Source,
    identity: Identity,
    lifetime: Duration,
    current: watch::Sender<Arc<Credentials>>,
    metrics: OnceLock<Metrics>,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Security({})", self.mode())
    }
}

impl PartialEq for Security {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Eq for Security {}

impl Security {
    /// What `tls` says for the process `identity`, whose connections leave from `address`. Reads files.
    ///
    /// # Errors
    /// [`SecurityError`].
    pub fn open(tls: &Tls, identity: Identity, address: IpAddr) -> Result<Self, SecurityError> {
        let source = Source::of(tls);
        let (source, is_migrating) = match (tls.mode, source) {
            (TlsMode::Off, _) => return Ok(Self(None)),
            (TlsMode::Auto, None) if address.is_loopback() => return Ok(Self(None)),
            // The two others demand a source, which the configuration has checked.
            (_, None) => return Err(SecurityError::Plain(address)),
            (mode, Some(source)) => (source, mode == TlsMode::Migrate),
        };
        let credentials = Credentials::new(source.read()?, &identity, tls.lifetime, calendar())?;
        Ok(Self(Some(Arc::new(Shared {
            is_migrating,
            source,
            identity,
            lifetime: tls.lifetime,
            current: watch::Sender::new(Arc::new(credentials)),
            metrics: OnceLock::new(),
        }))))
    }

    /// The same in whatever role and name the bundle or the certificate has: for an operator's command, which may be run
    /// beside a node with what that was given.
    ///
    /// # Errors
    /// [`SecurityError`].
    pub fn open_as_given(
        tls: &Tls,
        identity: Identity,
        address: IpAddr,
    ) -> Result<Self, SecurityError> {
        let given = match Source::of(tls) {
            Some(source) => credentials::named(&source.read()?),
            None => None,
        };
        let identity = match given {
            Some((role, name)) => Identity {
                role,
                name: name.unwrap_or_else(|| identity.name.clone()),
                ..identity
            },
            None => identity,
        };
        Self::open(tls, identity, address)
    }

    /// The mode in force: `off`, `migrate` or `required`.
    #[must_use]
    pub fn mode(&self) -> &'static str {
        match &self.0 {
            None => "off",
            Some(shared) if shared.is_migrating => "migrate",
            Some(_) => "required",
        }
    }

    /// Whether connections may be encrypted.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Whether plain text is spoken with whoever speaks nothing else.
    #[must_use]
    pub fn is_migrating(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.is_migrating)
    }

    /// A stream over `stream`, to a node. Plain text if TLS is off.
    ///
    /// # Errors
    /// The other end is no node of this cluster, speaks no TLS, or does not answer in time.
    pub async fn connect(&self, stream: TcpStream) -> std::io::Result<Stream> {
        let Some(shared) = &self.0 else {
            return Ok(Stream::plain(stream));
        };
        let config = Arc::clone(&shared.current.borrow().connecting);
        // Whom it is connected to shows in the certificate, whatever the address is called.
        let name = ServerName::try_from("gcache").expect("a name that DNS could have");
        let handshake = TlsConnector::from(config).connect(name, stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Stream::encrypted(stream.into(), shared.current.subscribe())
    }

    /// A stream over `stream`, which came to `port` and begins a handshake.
    ///
    /// # Errors
    /// Why the other end is refused. It is counted, and told now and then.
    pub async fn accept(&self, stream: TcpStream, port: Port) -> Result<Stream, Refusal> {
        let shared = self.0.as_ref().ok_or(Refusal::Failed)?;
        let from = stream.peer_addr().ok();
        let config = shared.current.borrow().accepting(port);
        let handshake = TlsAcceptor::from(config).accept(stream);
        let accepted = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => {
                let stream = Stream::encrypted(stream.into(), shared.current.subscribe());
                stream.map_err(|_| Refusal::Failed)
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

    /// Whether `stream`, which came to `port` and speaks plain text, may go on. It is counted.
    #[must_use]
    pub fn admits_plain(&self, stream: &TcpStream, port: Port) -> bool {
        let Some(shared) = &self.0 else {
            return true;
        };
        if let Some(metrics) = shared.metrics.get() {
            match shared.is_migrating {
                true => metrics.accepted(port, false),
                false => metrics.refused(port, Refusal::PlainText, stream.peer_addr().ok()),
            }
        }
        shared.is_migrating
    }

    /// Resolves when a connection that is open now should be replaced: the process has a new certificate, or that of the
    /// peer, which ends at `until`, ends soon. Never where TLS is off.
    pub async fn replaces(&self, until: Option<SystemTime>) {
        let Some(shared) = &self.0 else {
            return std::future::pending().await;
        };
        let mut current = shared.current.subscribe();
        let before = Arc::clone(&current.borrow());
        let left = until.map(|until| until.duration_since(calendar()).unwrap_or_default());
        let left = left.unwrap_or(keeper::LONGEST_SLEEP);
        tokio::select! {
            _ = current.changed() => {}
            () = sleep((left - left / 10).min(keeper::LONGEST_SLEEP)) => {}
        }
        let spread = match current.borrow().texts == before.texts {
            true => (shared.lifetime / SPREAD).min(left / SPREAD),
            // Soon nobody may believe what the connection goes by.
            false => REPLACED_WITHIN,
        };
        sleep(spread.mul_f64(fastrand::f64())).await;
    }
}

/// Why a handshake failed.
fn refusal(error: &std::io::Error) -> Refusal {
    let source = error.get_ref().and_then(|source| source.downcast_ref());
    source.map_or(Refusal::Failed, Refusal::of)
}
