//! Client-facing TLS on a frontend or a proxy, without client certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::readiness::client_facing_expiry;
use super::roots::validity;
use super::source::{file, pem_error};
use super::{HANDSHAKE_TIMEOUT, SecurityError, Stream};
use crate::clock::calendar;
use crate::metrics::Registry;
use crate::shutdown::{Reloads, Shutdown};
use crate::task::spawn_blocking;

/// Interval between checks of the files for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// What a certificate is for.
#[derive(Clone, Copy, Debug)]
pub struct TlsService {
    /// For the log.
    name: &'static str,
    /// The settings that name the certificate and the key.
    settings: [&'static str; 2],
    alpn: &'static [u8],
}

impl TlsService {
    /// A frontend's.
    pub const HTTPS: Self = Self {
        name: "HTTPS",
        settings: ["frontend.tls_certificate", "frontend.tls_key"],
        alpn: b"http/1.1",
    };

    /// A proxy's.
    pub const POSTGRESQL: Self = Self {
        name: "TLS",
        settings: ["--tls-certificate", "--tls-key"],
        alpn: b"postgresql",
    };
}

/// A TLS acceptor for clients, with a reloadable certificate. Clones share the certificate.
#[derive(Clone)]
pub struct FrontendTls {
    service: TlsService,
    certificate: PathBuf,
    key: PathBuf,
    current: Arc<watch::Sender<LoadedCertificate>>,
}

#[derive(Clone)]
struct LoadedCertificate {
    pem: (String, String),
    config: Arc<ServerConfig>,
    /// The validity period of the first certificate, if it can be read.
    validity: Option<(SystemTime, SystemTime)>,
    /// Why the files could not be loaded since.
    reload_error: Option<String>,
}

impl std::fmt::Debug for FrontendTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FrontendTls")
            .field(&self.certificate)
            .finish()
    }
}

impl LoadedCertificate {
    fn read(service: TlsService, certificate: &Path, key: &Path) -> Result<Self, SecurityError> {
        let [certificate_setting, key_setting] = service.settings;
        let pem = (
            file(certificate_setting, certificate)?,
            file(key_setting, key)?,
        );
        let fail = |reason: String| SecurityError::Front(certificate_setting, reason);
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.0.as_bytes()).collect();
        let chain = chain.map_err(|error| fail(pem_error(&error).to_owned()))?;
        let validity = chain.first().and_then(validity);
        let key = PrivateKeyDer::from_pem_slice(pem.1.as_bytes());
        let key = key.map_err(|error| {
            let reason = pem_error(&error);
            fail(format!("failed to parse {key_setting}: {reason}"))
        })?;
        let provider = Arc::new(super::cryptography());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
        let mut config = config.map_err(|error| fail(error.to_string()))?;
        config.alpn_protocols = vec![service.alpn.to_vec()];
        Ok(Self {
            pem,
            config: Arc::new(config),
            validity,
            reload_error: None,
        })
    }
}

impl FrontendTls {
    /// Loads a certificate chain and its private key.
    ///
    /// # Errors
    /// A file cannot be read, or the key does not match the certificate.
    pub fn open(
        service: TlsService,
        certificate: PathBuf,
        key: PathBuf,
    ) -> Result<Self, SecurityError> {
        let current = LoadedCertificate::read(service, &certificate, &key)?;
        Ok(Self {
            service,
            certificate,
            key,
            current: Arc::new(watch::Sender::new(current)),
        })
    }

    /// Spawns a task that reloads the files when they change, until `shutdown`.
    pub fn keep(&self, shutdown: &Shutdown) {
        let reloading = self.clone().reload_loop(shutdown.reloads());
        shutdown.spawn_critical_loop("certificate reloader", reloading);
    }

    /// Exports the certificate's remaining validity.
    pub fn export(&self, registry: &Registry) {
        let gauge = registry.gauge("gcache_frontend_certificate_valid_seconds", &[]);
        let current = self.current.subscribe();
        registry.on_scrape(move || {
            if let Some((_, not_after)) = current.borrow().validity {
                gauge.set(not_after.duration_since(calendar()).unwrap_or_default());
            }
            true
        });
    }

    /// Returns a warning if the certificate is about to expire, or cannot be reloaded.
    pub fn problem(&self) -> Option<String> {
        let current = self.current.borrow();
        let expiry = current
            .validity
            .and_then(|period| client_facing_expiry(period, calendar()));
        current.reload_error.clone().or(expiry)
    }

    async fn reload_loop(self, mut reloads: Reloads) {
        let (service, name) = (self.service, self.service.name);
        loop {
            reloads.tick(RELOAD_INTERVAL).await;
            let (certificate, key) = (self.certificate.clone(), self.key.clone());
            let read = spawn_blocking(move || LoadedCertificate::read(service, &certificate, &key));
            match read.await {
                Ok(Ok(next)) => {
                    if next.pem == self.current.borrow().pem {
                        // Replacing the configuration would discard the sessions that clients resume.
                        self.current
                            .send_modify(|current| current.reload_error = None);
                    } else {
                        tracing::info!("{name} certificate reloaded");
                        self.current.send_replace(next);
                    }
                }
                Ok(Err(error)) => {
                    tracing::error!(%error, "failed to reload the {name} certificate, keeping the previous one");
                    self.current
                        .send_modify(|current| current.reload_error = Some(error.to_string()));
                }
                Err(_) => {}
            }
        }
    }

    /// Performs the TLS handshake with a client.
    ///
    /// # Errors
    /// The client does not use TLS, rejects the certificate, or times out.
    pub async fn accept(&self, stream: TcpStream) -> std::io::Result<Stream> {
        let config = Arc::clone(&self.current.borrow().config);
        let handshake = TlsAcceptor::from(config).accept(stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(Stream::client_facing(stream.into()))
    }
}
