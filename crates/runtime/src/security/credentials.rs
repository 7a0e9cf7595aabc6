//! Builds the rustls configurations from a process's certificate and trusted CAs.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use webpki::KeyUsage;

use super::bundle::Bundle;
use super::identity::{Identity, Role};
use super::roots::validity;
use super::source::{PemInput, pem_error};
use super::trust::{Refusal, RoleVerifier, Trust, VerifiedCertificate, identity_in, unix_now};
use super::{Port, SecurityError};

/// The ALPN identifier of HTTP/2.
const HTTP_2: &[u8] = b"h2";

/// A certificate issued from a bundle is renewed after its lifetime divided by this number, so that its connections can
/// be replaced long before it expires.
const RENEWAL_DIVISOR: u32 = 3;

/// An immutable snapshot of a process's certificate and trusted CAs.
pub(super) struct Credentials {
    /// The PEM input, kept to detect changes.
    pub(super) pem: PemInput,
    /// The configuration for outgoing connections to nodes.
    pub(super) client_config: Arc<ClientConfig>,
    server_config: [Arc<ServerConfig>; Port::ALL.len()],
    /// The trusted CAs.
    pub(super) trust: Arc<Trust>,
    /// The fingerprint of the CA that has issued the certificate.
    pub(super) issuer: String,
    /// The validity period of the process's certificate, capped at that of its CA.
    pub(super) validity_period: (SystemTime, SystemTime),
    /// When the issuing CA expires, or the last CA of any role if that is earlier.
    pub(super) ca_expires: SystemTime,
    /// When renewal is due. `None` for an externally issued certificate.
    pub(super) renew_at: Option<SystemTime>,
}

/// The process's certificate chain and private key.
struct LocalCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    renew_at: Option<SystemTime>,
}

impl Credentials {
    /// Builds the credentials of `identity`. For a bundle, this issues a certificate that is valid for `lifetime`.
    pub(super) fn new(
        pem: PemInput,
        identity: &Identity,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<Self, SecurityError> {
        let (local, trust) = match &pem {
            PemInput::Bundle(text) => from_bundle(text, identity, lifetime, now)?,
            PemInput::Files {
                certificate,
                key,
                authorities,
            } => from_files((certificate, key, authorities), identity)?,
        };
        let (issuer, issuer_expires) = check(&local, &trust, identity)?;
        let (not_before, not_after) = validity(&local.chain[0]).ok_or_else(|| {
            SecurityError::Own("failed to read the certificate's validity period".to_owned())
        })?;
        let ca_expires = trust
            .expires()
            .into_iter()
            .fold(issuer_expires, SystemTime::min);
        let trust = Arc::new(trust);
        let fail = |error: rustls::Error| SecurityError::Own(error.to_string());
        let client_config = client_config(&local, &trust).map_err(fail)?;
        let server_config = Port::ALL.map(|port| server_config(&local, &trust, port).map_err(fail));
        let [raft, grpc] = server_config;
        Ok(Self {
            client_config: Arc::new(client_config),
            server_config: [Arc::new(raft?), Arc::new(grpc?)],
            trust,
            issuer,
            validity_period: (not_before, not_after.min(issuer_expires)),
            ca_expires,
            renew_at: local.renew_at,
            pem,
        })
    }

    /// The configuration for incoming connections on `port`.
    pub(super) fn server_config(&self, port: Port) -> Arc<ServerConfig> {
        Arc::clone(&self.server_config[port as usize])
    }
}

/// Returns the role of a bundle, or the role and name of a certificate.
pub(super) fn role_and_name(pem: &PemInput) -> Option<(Role, Option<String>)> {
    match pem {
        PemInput::Bundle(text) => {
            let bundle = Bundle::read(text).ok()?;
            Some((bundle.role_cas.first()?.scope.role, None))
        }
        PemInput::Files { certificate, .. } => {
            let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
            let Identity { role, name, .. } = identity_in(&certificate)?;
            Some((role, Some(name)))
        }
    }
}

fn from_bundle(
    text: &str,
    identity: &Identity,
    lifetime: Duration,
    now: SystemTime,
) -> Result<(LocalCertificate, Trust), SecurityError> {
    let bundle = Bundle::read(text)?;
    let (authority, not_after) = bundle.signer(now)?;
    if authority.scope.role != identity.role {
        return Err(SecurityError::OtherRole {
            own: identity.role.word(),
            theirs: authority.scope.role.word(),
        });
    }
    let trust = Trust::new(&identity.cluster, bundle.trusted())?;
    let issued = authority.issue(identity, now, not_after.min(now + lifetime))?;
    let local = LocalCertificate {
        chain: vec![issued.certificate],
        key: issued.key,
        renew_at: Some(not_after.min(now + lifetime / RENEWAL_DIVISOR)),
    };
    Ok((local, trust))
}

fn from_files(
    (certificate, key, authorities): (&str, &str, &str),
    identity: &Identity,
) -> Result<(LocalCertificate, Trust), SecurityError> {
    let parse_certificates = |setting: &str, text: &str| {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        match parsed {
            Ok(parsed) if !parsed.is_empty() => Ok(parsed),
            Ok(_) => Err(SecurityError::Own(format!(
                "{setting} contains no PEM certificate"
            ))),
            Err(error) => Err(SecurityError::Own(format!(
                "{setting}: {}",
                pem_error(&error)
            ))),
        }
    };
    let chain = parse_certificates("tls.certificate", certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|error| SecurityError::Own(format!("tls.key: {}", pem_error(&error))))?;
    let trust = Trust::new(
        &identity.cluster,
        &parse_certificates("tls.ca", authorities)?,
    )?;
    let local = LocalCertificate {
        chain,
        key,
        renew_at: None,
    };
    Ok((local, trust))
}

/// Checks that peers would accept this process's certificate. Returns the fingerprint and expiry of its CA.
fn check(
    local: &LocalCertificate,
    trust: &Trust,
    identity: &Identity,
) -> Result<(String, SystemTime), SecurityError> {
    let (certificate, intermediates) = local.chain.split_first().expect("the chain is not empty");
    let fail = |reason: String| SecurityError::Own(reason);
    let verified = trust.verify(
        (certificate, intermediates),
        unix_now(),
        KeyUsage::client_auth(),
    );
    let VerifiedCertificate {
        identity: subject,
        ca_expires,
        issuer,
    } = verified.map_err(|refusal| {
        fail(match refusal {
            Refusal::Expired | Refusal::NotYetValid => {
                format!("{refusal}: check the clock, and the dates in tls.certificate and tls.ca")
            }
            _ => refusal.to_string(),
        })
    })?;
    if subject.role != identity.role || !subject.speaks_for(&identity.name) {
        return Err(fail(format!(
            "the certificate was issued to {subject}, but this process is {identity}"
        )));
    }
    // Nodes also act as TLS servers.
    if identity.role == Role::Node {
        let result = trust.verify(
            (certificate, intermediates),
            unix_now(),
            KeyUsage::server_auth(),
        );
        result.map_err(|_| {
            fail("the certificate is not valid for server authentication".to_owned())
        })?;
    }
    Ok((issuer, ca_expires))
}

/// The ciphers of TLS 1.3, the cheapest first.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            TLS13_AES_128_GCM_SHA256,
            TLS13_AES_256_GCM_SHA384,
            TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..super::cryptography()
    })
}

/// Builds the client configuration. Session resumption is disabled, so every handshake verifies both certificates.
fn client_config(
    local: &LocalCertificate,
    trust: &Arc<Trust>,
) -> Result<ClientConfig, rustls::Error> {
    let verifier = RoleVerifier {
        trust: Arc::clone(trust),
        roles: &[Role::Node],
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(local.chain.clone(), local.key.clone_key())?;
    config.alpn_protocols = vec![HTTP_2.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(config)
}

/// Builds the server configuration for `port`.
fn server_config(
    local: &LocalCertificate,
    trust: &Arc<Trust>,
    port: Port,
) -> Result<ServerConfig, rustls::Error> {
    let verifier = RoleVerifier {
        trust: Arc::clone(trust),
        roles: port.allowed_roles(),
    };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(local.chain.clone(), local.key.clone_key())?;
    config.alpn_protocols = vec![HTTP_2.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(config)
}
