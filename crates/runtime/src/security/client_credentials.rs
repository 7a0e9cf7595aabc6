//! Client credentials for commands that connect to a frontend: trusted CAs and an optional token.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use http::{HeaderMap, HeaderValue, header};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::roots::{ServerVerifier, TrustedCa};
use super::source::{file, pem_error, strip_boms, variable};
use super::{HANDSHAKE_TIMEOUT, ProofRequest, SecurityError, Stream};

const SCHEME: &[u8] = b"Bearer ";

/// A frontend client's credentials. The default trusts the system's CAs and has no token.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    ca: Option<PathBuf>,
    config: Arc<OnceLock<Arc<ClientConfig>>>,
    authorization: Option<HeaderValue>,
    is_forwarded: bool,
}

impl fmt::Debug for ClientCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCredentials")
            .field("ca", &self.ca)
            .finish_non_exhaustive()
    }
}

impl ClientCredentials {
    /// Creates credentials with optional CAs, from a file or `env:NAME`, and an optional bearer token.
    ///
    /// # Errors
    /// The file contains no valid CA certificate, or the token is not a valid header value.
    pub fn new(ca: Option<PathBuf>, token: Option<&str>) -> Result<Self, SecurityError> {
        let authorization = token.map(|token| format!("Bearer {}", token.trim()));
        let credentials = Self {
            ca,
            ..Self::signed(authorization.as_deref())?
        };
        if credentials.ca.is_some() {
            credentials.config()?;
        }
        Ok(credentials)
    }

    /// Creates credentials that send `authorization` verbatim.
    ///
    /// # Errors
    /// `authorization` is not a valid header value.
    pub fn signed(authorization: Option<&str>) -> Result<Self, SecurityError> {
        let value = authorization.map(HeaderValue::from_str).transpose();
        let mut authorization = value.map_err(|_| SecurityError::Token)?;
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        Ok(Self {
            authorization,
            ..Self::default()
        })
    }

    /// With `is_forwarded`, a server on this host may prove a connection with other addresses.
    pub fn forwarded(self, is_forwarded: bool) -> Self {
        Self {
            is_forwarded,
            ..self
        }
    }

    /// The challenge that the server must answer before `stream` carries the token. `None` with TLS, or without a token.
    pub fn proof_request(&self, stream: &Stream) -> io::Result<Option<ProofRequest>> {
        match self.token() {
            Some(token) => ProofRequest::new(token, stream, self.is_forwarded),
            None => Ok(None),
        }
    }

    /// Adds the token to a request's headers.
    pub fn sign(&self, headers: &mut HeaderMap) {
        if let Some(authorization) = &self.authorization {
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }
    }

    /// The bearer token, in any spelling of the header that a frontend accepts.
    pub fn token(&self) -> Option<&[u8]> {
        let authorization = self.authorization.as_ref()?.as_bytes().trim_ascii_start();
        let (scheme, token) = authorization.split_at_checked(SCHEME.len())?;
        scheme
            .eq_ignore_ascii_case(SCHEME)
            .then_some(token.trim_ascii())
    }

    /// Wraps a connection to `host`, performing a TLS handshake if `is_tls`.
    ///
    /// # Errors
    /// The host's certificate is not trusted, or the handshake failed.
    pub async fn connect(&self, stream: TcpStream, host: &str, is_tls: bool) -> io::Result<Stream> {
        if !is_tls {
            return Ok(Stream::plain(stream));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let config = self.config().map_err(io::Error::other)?;
        let handshake = TlsConnector::from(config).connect(name, stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok(Stream::client_facing(stream.into()))
    }

    fn config(&self) -> Result<Arc<ClientConfig>, SecurityError> {
        if let Some(config) = self.config.get() {
            return Ok(Arc::clone(config));
        }
        let verifier = ServerVerifier(roots(self.ca.as_deref())?);
        let config = ClientConfig::builder_with_provider(Arc::new(super::cryptography()))
            .with_safe_default_protocol_versions()
            .map_err(|error| SecurityError::Authority(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(Arc::clone(self.config.get_or_init(|| Arc::new(config))))
    }
}

fn roots(ca: Option<&Path>) -> Result<Vec<TrustedCa>, SecurityError> {
    let Some(ca) = ca else {
        let certificates = rustls_native_certs::load_native_certs().certs;
        return Ok(certificates.iter().flat_map(TrustedCa::new).collect());
    };
    let text = match ca.to_str().and_then(|it| it.strip_prefix("env:")) {
        Some(name) => strip_boms(&variable("--ca", name)?),
        None => file("--ca", ca)?,
    };
    let mut roots = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|error| pem_error(&error).to_owned());
        let root = certificate.and_then(|certificate| TrustedCa::new(&certificate));
        roots.push(root.map_err(SecurityError::Authority)?);
    }
    if roots.is_empty() {
        let reason = "--ca contains no PEM certificate";
        return Err(SecurityError::Authority(reason.into()));
    }
    Ok(roots)
}
