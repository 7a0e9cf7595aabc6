//! Builds the TLS configuration of each new connection to PostgreSQL, from the current contents of its files.
//!
//! `tokio-postgres-rustls` implements SCRAM channel binding.

mod explain;
mod files;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, version};
use tokio::time::timeout;
use tokio_postgres_rustls::MakeRustlsConnect;

pub(super) use self::explain::explain;
pub(crate) use self::files::TlsError;
use self::files::{Reloaded, Source};
use crate::url::{Root, SslMode, Tls};
use gcache_runtime::security::{DatabaseRoots, DatabaseVerifier, cryptography};
use gcache_runtime::task::{join_all, spawn_blocking};

/// How long a login waits for the files, which may be on a network file system, before it uses their previous contents.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(250);

/// The TLS settings of one connection string, with its certificates.
pub(super) struct TlsContext {
    settings: Tls,
    roots: Option<Reloaded<DatabaseRoots>>,
    client: Option<Reloaded<CertifiedKey>>,
    /// Held during a reload, so that a stalled file system occupies only one thread.
    reloading: Arc<tokio::sync::Mutex<()>>,
}

impl TlsContext {
    /// Reads the certificates. Performs blocking file I/O.
    ///
    /// # Errors
    /// A file is unusable.
    pub(super) fn new(settings: &Tls) -> Result<Self, TlsError> {
        let roots = settings.root.as_ref().map(|root| match root {
            Root::File(path) => Reloaded::new(vec![Source::new("sslrootcert", path)], files::roots),
            Root::System => Reloaded::new(Vec::new(), |_| {
                files::system_roots(rustls_native_certs::load_native_certs())
            }),
        });
        let client = settings.client.as_ref().map(|client| {
            let sources = vec![
                Source::new("sslcert", &client.certificate),
                Source::new("sslkey", &client.key),
            ];
            Reloaded::new(sources, files::client_certificate)
        });
        Ok(Self {
            settings: settings.clone(),
            roots: roots.transpose()?,
            client: client.transpose()?,
            reloading: Arc::default(),
        })
    }

    pub(super) fn mode(&self) -> SslMode {
        self.settings.mode
    }

    /// Reads the files again. Cancel-safe: a read that has begun still takes effect.
    pub(super) async fn reload(self: &Arc<Self>) {
        if self.client.is_none() && !matches!(self.settings.root, Some(Root::File(_))) {
            return;
        }
        let context = Arc::clone(self);
        let reload = async move {
            let guard = Arc::clone(&context.reloading).lock_owned().await;
            let read = move || {
                context.roots.iter().for_each(Reloaded::reload);
                context.client.iter().for_each(Reloaded::reload);
                drop(guard);
            };
            spawn_blocking(read).await
        };
        let _finished = timeout(RELOAD_TIMEOUT, reload).await;
    }

    pub(super) fn connector(&self) -> MakeRustlsConnect {
        MakeRustlsConnect::new(self.config())
    }

    /// It verifies the server's chain if there are trusted CAs, and its name for `verify-full`.
    pub(super) fn config(&self) -> ClientConfig {
        let verifier = match self.roots.as_ref().map(Reloaded::current) {
            Some(roots) if self.mode() == SslMode::VerifyFull => {
                DatabaseVerifier::ChainAndName(roots)
            }
            Some(roots) => DatabaseVerifier::Chain(roots),
            None => DatabaseVerifier::Any,
        };
        let versions: Vec<_> = [(3, &version::TLS13), (2, &version::TLS12)]
            .into_iter()
            .filter_map(|(minor, version)| {
                self.settings.versions.contains(&minor).then_some(version)
            })
            .collect();
        // Select the provider explicitly: the process default panics if crates enable more than one.
        let provider = Arc::new(cryptography());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .expect("ring has cipher suites for TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.client.as_ref().map(Reloaded::current) {
            Some(client) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client)))
            }
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.settings.has_sni;
        config
    }
}

/// The TLS contexts of one origin: its primary, its replicas and `changes.url`. Clones share them.
#[derive(Clone, Default)]
pub struct TlsContexts(Arc<Mutex<Vec<Weak<TlsContext>>>>);

impl TlsContexts {
    pub(super) fn add(&self, context: &Arc<TlsContext>) {
        let mut contexts = self.0.lock();
        contexts.retain(|context| context.strong_count() > 0);
        contexts.push(Arc::downgrade(context));
    }

    fn all(&self) -> Vec<Arc<TlsContext>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Reads all files again, so that the warnings are current even while no connection is opened.
    pub(super) async fn reload(&self) {
        let contexts = self.all();
        join_all(contexts.iter().map(TlsContext::reload)).await;
    }

    /// A warning for each unusable file whose previous contents are in use.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for context in self.all() {
            warnings.extend(context.roots.as_ref().and_then(Reloaded::warning));
            warnings.extend(context.client.as_ref().and_then(Reloaded::warning));
        }
        warnings.sort();
        warnings.dedup();
        warnings
    }
}
