//! Reads `sslrootcert`, `sslcert` and `sslkey`, and keeps their last usable contents. All reads block the thread.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use rustls::crypto;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls_native_certs::CertificateResult;

use gcache_runtime::config::{redact, redact_path, redact_variable};
use gcache_runtime::file;
use gcache_runtime::security::{DatabaseCa, DatabaseRoots, pem_error, pem_text, public_key};

const NOT_X509: &str = "it is not a valid X.509 certificate";

/// A configuration error: a certificate or a key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("cannot read {file}: {reason}")]
    Unreadable { file: Source, reason: io::Error },
    #[error("{file} contains no PEM certificate")]
    NoCertificate { file: Source },
    /// Skipping the certificate would cause an obscure verification failure later.
    #[error("certificate {number} of {file} is malformed: {reason}")]
    Malformed {
        file: Source,
        /// The certificate's position in the file, counted from 1.
        number: usize,
        reason: &'static str,
    },
    #[error("{file} {problem}")]
    Key { file: Source, problem: &'static str },
    /// The machine has no certificate authorities, as is common in a small container image.
    #[error("no system CA certificates found, set sslrootcert to a CA file: {reason}")]
    NoSystemRoots { reason: String },
}

/// A parameter that names a file, or an environment variable as `env:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    parameter: &'static str,
    path: PathBuf,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The value may be the key itself, given by mistake.
        let place = match self.variable() {
            Some(name) => format!("env:{}", redact_variable(name)),
            None if self.parameter == "sslkey" => redact_path(&self.path),
            None => redact(&self.path.to_string_lossy()),
        };
        write!(f, "{} {place}", self.parameter)
    }
}

impl Source {
    pub(super) fn new(parameter: &'static str, path: &Path) -> Self {
        let path = path.to_owned();
        Self { parameter, path }
    }

    fn variable(&self) -> Option<&str> {
        self.path.to_str()?.strip_prefix("env:")
    }

    fn unreadable(&self, reason: io::Error) -> TlsError {
        let file = self.clone();
        TlsError::Unreadable { file, reason }
    }

    fn read(&self) -> Result<Contents, TlsError> {
        let bytes = match self.variable() {
            Some(name) => std::env::var_os(name)
                .map(std::ffi::OsString::into_encoded_bytes)
                .ok_or_else(|| io::Error::other("the environment variable is not set")),
            None => file::read_bytes(&self.path, file::SECRET_MAX_BYTES),
        };
        let bytes = bytes.map_err(|reason| self.unreadable(reason))?;
        let source = self.clone();
        Ok(Contents { source, bytes })
    }
}

/// What a source contained when it was read.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    source: Source,
    bytes: Vec<u8>,
}

type Parse<T> = fn(&[Contents]) -> Result<T, TlsError>;

/// A value that is parsed from files, and replaced when they change.
pub(super) struct Reloaded<T> {
    sources: Vec<Source>,
    parse: Parse<T>,
    /// False if a source is a pipe, which can be read only once.
    is_reloadable: bool,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// The contents that `value` was parsed from.
    contents: Vec<Contents>,
    /// Why the last reload failed.
    error: Option<String>,
}

impl<T> Reloaded<T> {
    /// `parse` receives the contents of `sources`, in their order.
    pub(super) fn new(sources: Vec<Source>, parse: Parse<T>) -> Result<Self, TlsError> {
        let contents: Vec<_> = sources.iter().map(Source::read).collect::<Result<_, _>>()?;
        let state = State {
            value: Arc::new(parse(&contents)?),
            contents,
            error: None,
        };
        Ok(Self {
            is_reloadable: sources
                .iter()
                .all(|it| it.variable().is_some() || it.path.is_file()),
            sources,
            parse,
            state: Mutex::new(state),
        })
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.state.lock().value)
    }

    pub(super) fn warning(&self) -> Option<String> {
        let error = self.state.lock().error.clone()?;
        Some(format!("{error}; the previous contents remain in use"))
    }

    pub(super) fn reload(&self) {
        let error = self.update().err().map(|error| error.to_string());
        let previous = std::mem::replace(&mut self.state.lock().error, error.clone());
        if let Some(why) = error.filter(|error| previous.as_ref() != Some(error)) {
            tracing::warn!(%why, "failed to reload a database certificate, keeping the previous one");
        }
    }

    fn update(&self) -> Result<(), TlsError> {
        if !self.is_reloadable {
            return Ok(());
        }
        let contents: Vec<_> = self
            .sources
            .iter()
            .map(Source::read)
            .collect::<Result<_, _>>()?;
        if contents != self.state.lock().contents {
            let value = Arc::new((self.parse)(&contents)?);
            tracing::info!(file = %self.sources[0], "database certificate reloaded");
            let mut state = self.state.lock();
            (state.value, state.contents) = (value, contents);
        }
        Ok(())
    }
}

impl Contents {
    /// Converts each PEM certificate, of which there must be at least one. `convert` fails on a malformed one.
    fn certificates<T>(
        &self,
        convert: fn(CertificateDer<'static>) -> Option<T>,
    ) -> Result<Vec<T>, TlsError> {
        let pem = pem_text(self.bytes.clone()).map_err(|reason| self.source.unreadable(reason))?;
        let mut all = Vec::new();
        for (number, certificate) in (1..).zip(CertificateDer::pem_slice_iter(pem.as_bytes())) {
            let malformed = |reason| TlsError::Malformed {
                file: self.source.clone(),
                number,
                reason,
            };
            let certificate = certificate.map_err(|error| malformed(pem_error(&error)))?;
            all.push(convert(certificate).ok_or_else(|| malformed(NOT_X509))?);
        }
        if all.is_empty() {
            let file = self.source.clone();
            return Err(TlsError::NoCertificate { file });
        }
        Ok(all)
    }

    /// Parses a key in PEM, or in DER as JDBC requires.
    fn key(&self) -> Result<PrivateKeyDer<'static>, &'static str> {
        const NO_KEY: &str = "contains no unencrypted private key; convert it with `openssl pkey` or `openssl pkcs12 -nodes`";
        if let Ok(key) = PrivateKeyDer::try_from(self.bytes.as_slice()) {
            return Ok(key.clone_key());
        }
        let pem = pem_text(self.bytes.clone()).map_err(|_| NO_KEY)?;
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| NO_KEY)
    }
}

/// Parses `sslrootcert`.
pub(super) fn roots(contents: &[Contents]) -> Result<DatabaseRoots, TlsError> {
    let cas = contents[0].certificates(|certificate| DatabaseCa::parse(&certificate))?;
    Ok(DatabaseRoots::new(cas))
}

/// Parses `sslcert` and `sslkey`. rustls's own check of the pair refuses a version 1 certificate.
pub(super) fn client_certificate(contents: &[Contents]) -> Result<CertifiedKey, TlsError> {
    let chain = contents[0].certificates(|it| public_key(&it).is_ok().then_some(it))?;
    let invalid = |problem| TlsError::Key {
        file: contents[1].source.clone(),
        problem,
    };
    let key = crypto::ring::sign::any_supported_type(&contents[1].key().map_err(invalid)?);
    let key = key.map_err(|_| {
        invalid("has an unsupported key; use an unencrypted RSA key of 2048 to 4096 bits, P-256, P-384 or Ed25519")
    })?;
    if key.public_key() != public_key(&chain[0]).ok() {
        return Err(invalid(
            "is not the key of the first certificate in sslcert",
        ));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Skips unusable certificates, because the operator does not curate the system trust store.
pub(super) fn system_roots(native_certs: CertificateResult) -> Result<DatabaseRoots, TlsError> {
    let roots: Vec<_> = native_certs
        .certs
        .iter()
        .filter_map(DatabaseCa::parse)
        .collect();
    if roots.is_empty() {
        let errors: Vec<_> = native_certs
            .errors
            .iter()
            .map(ToString::to_string)
            .collect();
        let reason = match errors.as_slice() {
            [] => format!("found {} unusable certificates", native_certs.certs.len()),
            _ => errors.join(", "),
        };
        return Err(TlsError::NoSystemRoots { reason });
    }
    Ok(DatabaseRoots::new(roots))
}
