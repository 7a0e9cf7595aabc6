//! How a connection to PostgreSQL is encrypted, and which server it trusts.
//!
//! Called once, when the origin is opened, with what the URL says; reads the certificates then and
//! never again. Channel binding, which ties a SCRAM login to this encryption, is done by
//! `tokio-postgres-rustls`.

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

/// The authorities that should vouch for the server cannot be had. The operator's to correct.
#[derive(Debug, thiserror::Error)]
pub(in crate::origin::postgres) enum TlsError {
    /// `sslrootcert` cannot be read.
    #[error("cannot read sslrootcert {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// `sslrootcert` has other things in it, or is in another format.
    #[error("sslrootcert {} contains no PEM certificate", path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// `sslrootcert` is damaged. Not skipped: what is missing would show only as a server that is
    /// not believed.
    #[error("certificate {number} of sslrootcert {} is malformed: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// Which of its certificates, counted from 1.
        number: usize,
        /// What is wrong with it.
        reason: String,
    },
    /// The machine has no certificate authorities, as is common in a small container image.
    #[error("no system CA certificates found, set sslrootcert to a CA file: {reason}")]
    NoSystemRoots {
        /// Where was looked, as far as that failed.
        reason: String,
    },
}

/// Returns what makes connections encrypted as `tls` demands, with TLS 1.2 or later.
///
/// `Disable`, `Prefer` and `Require` without a root believe every server. `VerifyCa`, and `Require`
/// with a root, demand a chain of valid certificates up to an authority of the root. `VerifyFull`
/// also demands the URL's host among the subject's alternative names, be it a DNS name or an IP
/// address; the common name does not count. It is the driver that insists on or forgoes encryption.
///
/// Reads files: not to be called on a thread that others wait for.
///
/// # Errors
/// [`TlsError`], if the root cannot be had.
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
    // Named, for the process's default panics where two crates enable different ones.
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

/// Here a certificate that cannot be used is passed over: nobody chose this set one by one.
fn system_roots(found: CertificateResult) -> Result<Vec<TrustedCa>, TlsError> {
    let roots: Vec<_> = found.certs.iter().flat_map(TrustedCa::new).collect();
    if roots.is_empty() {
        let errors: Vec<_> = found.errors.iter().map(ToString::to_string).collect();
        let reason = match errors.as_slice() {
            [] => format!("found {} unusable certificates", found.certs.len()),
            _ => errors.join(", "),
        };
        return Err(TlsError::NoSystemRoots { reason });
    }
    Ok(roots)
}
