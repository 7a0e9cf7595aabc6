//! Builds the TLS connector for PostgreSQL from `sslmode` and `sslrootcert`.
//!
//! CA certificates are read once, when the origin is opened. `tokio-postgres-rustls` implements SCRAM channel binding.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, crypto};
use rustls_native_certs::CertificateResult;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::file;
use crate::origin::postgres::url::{Root, SslMode, Tls};
use crate::security::{ServerVerifier, TrustedCa, pem_error, pem_text};

/// A configuration error: the CA certificates cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(in crate::origin::postgres) enum TlsError {
    /// `sslrootcert` cannot be read.
    #[error("cannot read sslrootcert {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// `sslrootcert` contains no PEM certificate.
    #[error("sslrootcert {} contains no PEM certificate", path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// `sslrootcert` contains a malformed certificate. Skipping it would cause an obscure verification failure later.
    #[error("certificate {number} of sslrootcert {} is malformed: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The certificate's position in the file, counted from 1.
        number: usize,
        /// The parse error.
        reason: String,
    },
    /// The machine has no certificate authorities, as is common in a small container image.
    #[error("no system CA certificates found, set sslrootcert to a CA file: {reason}")]
    NoSystemRoots {
        /// The errors from reading the system trust store.
        reason: String,
    },
}

/// Builds a connector for TLS 1.2 or later.
///
/// `Disable`, `Prefer` and `Require` without a root accept any certificate. `VerifyCa`, and `Require` with a root,
/// require a valid chain to a trusted CA. `VerifyFull` also requires the URL's DNS name or IP address among the subject
/// alternative names; the common name is ignored. The driver decides whether TLS is used at all.
///
/// Performs blocking file I/O.
///
/// # Errors
/// [`TlsError`], if the CA certificates cannot be loaded.
pub(in crate::origin::postgres) fn connector(tls: &Tls) -> Result<MakeRustlsConnect, TlsError> {
    let roots = || match &tls.root {
        Some(Root::File(path)) => read_roots(path),
        _ => system_roots(rustls_native_certs::load_native_certs()),
    };
    let verifier = match (tls.mode, &tls.root) {
        (SslMode::Disable | SslMode::Prefer | SslMode::Require, None) => ServerVerifier::Any,
        (SslMode::Require | SslMode::VerifyCa, Some(Root::File(_))) => {
            ServerVerifier::Chain(roots()?)
        }
        // Anyone can get a certificate from a system CA, so only the name identifies the server.
        _ => ServerVerifier::ChainAndName(roots()?),
    };
    // Select the provider explicitly: the process default panics if crates enable more than one.
    let provider = Arc::new(crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has cipher suites for TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(MakeRustlsConnect::new(config.with_no_client_auth()))
}

/// Reads the certificates in a file, or in the environment variable of `env:NAME`.
fn read_roots(path: &Path) -> Result<Vec<TrustedCa>, TlsError> {
    let pem = match path.to_str().and_then(|path| path.strip_prefix("env:")) {
        Some(name) => std::env::var(name)
            .map(String::into_bytes)
            .map_err(io::Error::other),
        None => file::read_bytes(path, file::SECRET_MAX_BYTES),
    };
    let pem = pem
        .and_then(pem_text)
        .map_err(|source| TlsError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
    let mut roots = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let number = roots.len() + 1;
        let malformed = |reason: String| TlsError::Malformed {
            path: path.to_owned(),
            number,
            reason,
        };
        let certificate = certificate.map_err(|error| malformed(pem_error(&error).to_owned()))?;
        roots.push(TrustedCa::new(&certificate).map_err(malformed)?);
    }
    if roots.is_empty() {
        return Err(TlsError::NoCertificate {
            path: path.to_owned(),
        });
    }
    Ok(roots)
}

/// Skips unusable certificates, because the operator does not curate the system trust store.
fn system_roots(native_certs: CertificateResult) -> Result<Vec<TrustedCa>, TlsError> {
    let roots: Vec<_> = native_certs.certs.iter().flat_map(TrustedCa::new).collect();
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
    Ok(roots)
}
