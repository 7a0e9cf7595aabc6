//! Verifies peer certificates against the trusted CAs of each role.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};

use super::SecurityError;
use super::identity::{Identity, Role, Scope};
use super::roots::{TrustedCa, validity};
use crate::clock::calendar;

/// The reason for rejecting a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The certificate cannot be parsed, or has no gcache identity.
    #[error("the certificate does not identify a gcache process")]
    Nameless,
    /// The certificate belongs to another cluster.
    #[error("the certificate belongs to another cluster")]
    OtherCluster,
    /// The role is not allowed on this connection.
    #[error("the certificate's role is not allowed on this connection")]
    WrongRole,
    /// No trusted CA for the claimed role issued the certificate.
    #[error("the certificate was not issued by a trusted CA for its role")]
    UnknownAuthority,
    /// The certificate or its CA has expired.
    #[error("the certificate or its CA has expired")]
    Expired,
    /// The certificate or its CA is not valid yet.
    #[error("the certificate or its CA is not valid yet")]
    NotYetValid,
    /// The peer presented no certificate.
    #[error("the peer presented no certificate")]
    NoCertificate,
    /// The peer used plaintext where TLS is required.
    #[error("the peer used plaintext where TLS is required")]
    PlainText,
    /// Any other failure, such as a broken connection.
    #[error("the TLS handshake failed")]
    Failed,
}

impl Refusal {
    /// The metric label value.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Nameless => "nameless",
            Self::OtherCluster => "other_cluster",
            Self::WrongRole => "wrong_role",
            Self::UnknownAuthority => "unknown_authority",
            Self::Expired => "expired",
            Self::NotYetValid => "not_yet_valid",
            Self::NoCertificate => "no_certificate",
            Self::PlainText => "plain_text",
            Self::Failed => "failed",
        }
    }

    /// Converts to a rustls error, using a standard variant where possible so that the peer gets a specific alert.
    fn error(self) -> Error {
        Error::InvalidCertificate(match self {
            Self::UnknownAuthority => CertificateError::UnknownIssuer,
            Self::Expired => CertificateError::Expired,
            Self::NotYetValid => CertificateError::NotValidYet,
            other => CertificateError::Other(OtherError(std::sync::Arc::new(other))),
        })
    }

    /// Classifies a handshake error.
    pub(super) fn from_error(error: &Error) -> Self {
        match error {
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => Self::UnknownAuthority,
            Error::InvalidCertificate(CertificateError::Expired) => Self::Expired,
            Error::InvalidCertificate(CertificateError::NotValidYet) => Self::NotYetValid,
            Error::InvalidCertificate(CertificateError::Other(other)) => {
                other.0.downcast_ref().copied().unwrap_or(Self::Failed)
            }
            _ => Self::Failed,
        }
    }
}

/// Returns the certificate's URI name that `read` accepts, if there is exactly one.
fn name_in<T>(certificate: &CertificateDer<'_>, read: impl Fn(&str) -> Option<T>) -> Option<T> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let mut names = certificate.valid_uri_names().filter_map(read);
    let first = names.next();
    // Multiple names would be ambiguous.
    first.filter(|_| names.next().is_none())
}

/// Returns the identity in a certificate, without verifying the issuer.
pub(super) fn identity_in(certificate: &CertificateDer<'_>) -> Option<Identity> {
    name_in(certificate, |uri| uri.parse().ok())
}

/// Returns the scope of a CA. `None` means that it may sign for any role.
pub(super) fn ca_scope(authority: &CertificateDer<'_>) -> Option<Scope> {
    name_in(authority, Scope::from_uri)
}

/// A short name of a CA's key, for people to compare.
fn fingerprint(ca: &TrustedCa) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, &ca.anchor.subject_public_key_info);
    let bytes = digest.as_ref();
    format!("{:02x}{:02x}{:02x}", bytes[0], bytes[1], bytes[2])
}

/// A certificate that passed verification.
pub(super) struct VerifiedCertificate {
    pub(super) identity: Identity,
    /// When the first CA of its chain expires, whether an intermediate or the root.
    pub(super) ca_expires: SystemTime,
    /// The fingerprint of the trusted CA at the end of its chain.
    pub(super) issuer: String,
}

/// A cluster's trusted CAs, by the role for which they may sign.
#[derive(Debug)]
pub(super) struct Trust {
    cluster: String,
    /// The CA that expires last comes first, so a renewed CA certificate takes precedence over the original.
    anchors: [Vec<TrustedCa>; Role::ALL.len()],
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Builds the trust store of `cluster` from CA certificates.
    pub(super) fn new<'a>(
        cluster: &str,
        authorities: impl IntoIterator<Item = &'a CertificateDer<'static>>,
    ) -> Result<Self, SecurityError> {
        let mut anchors = Role::ALL.map(|_| Vec::<TrustedCa>::new());
        for authority in authorities {
            let anchor = TrustedCa::new(authority).map_err(SecurityError::Authority)?;
            let scope = ca_scope(authority);
            if scope.as_ref().is_some_and(|scope| scope.cluster != cluster) {
                return Err(SecurityError::OtherCluster {
                    own: cluster.to_owned(),
                    theirs: scope.map(|scope| scope.cluster).unwrap_or_default(),
                });
            }
            for role in Role::ALL {
                if scope.as_ref().is_none_or(|scope| scope.role == role) {
                    anchors[role as usize].push(anchor.clone());
                }
            }
        }
        for anchors in &mut anchors {
            anchors.sort_by_key(|ca| Reverse(ca.not_after));
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            anchors,
            algorithms: super::cryptography().signature_verification_algorithms,
        })
    }

    /// The sorted fingerprints of all CAs.
    pub(super) fn fingerprints(&self) -> Vec<String> {
        let fingerprints: BTreeSet<String> =
            self.anchors.iter().flatten().map(fingerprint).collect();
        fingerprints.into_iter().collect()
    }

    /// The earliest time at which all CAs of some role have expired.
    pub(super) fn expires(&self) -> Option<SystemTime> {
        let latest = self.anchors.iter().filter_map(|anchors| anchors.first());
        latest.map(|ca| ca.not_after).min()
    }

    /// Verifies that a CA for the certificate's role issued it, and that the whole chain is valid `now`.
    pub(super) fn verify(
        &self,
        (certificate, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<VerifiedCertificate, Refusal> {
        let identity = identity_in(certificate).ok_or(Refusal::Nameless)?;
        if identity.cluster != self.cluster {
            return Err(Refusal::OtherCluster);
        }
        let end_entity = EndEntityCert::try_from(certificate).map_err(|_| Refusal::Nameless)?;
        let mut refusal = Refusal::UnknownAuthority;
        // Try one CA at a time, because webpki ignores the validity periods of CAs and two CAs may have the same key.
        for ca in &self.anchors[identity.role as usize] {
            let (all, anchor) = (self.algorithms.all, std::slice::from_ref(&ca.anchor));
            let path =
                end_entity.verify_for_usage(all, anchor, intermediates, now, usage, None, None);
            match (path, ca.check(now)) {
                (Ok(path), Ok(())) => {
                    let chain = path.intermediate_certificates();
                    let expiries = chain
                        .filter_map(|intermediate| validity(&intermediate.der()))
                        .map(|(_, not_after)| not_after);
                    return Ok(VerifiedCertificate {
                        identity,
                        ca_expires: expiries.fold(ca.not_after, SystemTime::min),
                        issuer: fingerprint(ca),
                    });
                }
                (Ok(_), Err(error)) => refusal = Refusal::from_error(&Error::from(error)),
                (Err(webpki::Error::CertExpired { .. }), _) => refusal = Refusal::Expired,
                (Err(webpki::Error::CertNotValidYet { .. }), _) => refusal = Refusal::NotYetValid,
                (Err(_), _) => {}
            }
        }
        Err(refusal)
    }
}

/// The current wall-clock time, for certificate validation.
pub(super) fn unix_now() -> UnixTime {
    let since = calendar().duration_since(SystemTime::UNIX_EPOCH);
    UnixTime::since_unix_epoch(since.unwrap_or(Duration::ZERO))
}

/// A rustls verifier that accepts trusted peers with one of `roles`.
#[derive(Debug)]
pub(super) struct RoleVerifier {
    pub(super) trust: std::sync::Arc<Trust>,
    pub(super) roles: &'static [Role],
}

impl RoleVerifier {
    fn check(
        &self,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), Error> {
        let VerifiedCertificate { identity, .. } = self
            .trust
            .verify(chain, now, usage)
            .map_err(Refusal::error)?;
        if self.roles.contains(&identity.role) {
            Ok(())
        } else {
            Err(Refusal::WrongRole.error())
        }
    }

    /// Rejects TLS 1.2.
    fn reject_tls12() -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.3 is required".to_owned()))
    }
}

impl ServerCertVerifier for RoleVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check((certificate, intermediates), now, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for RoleVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check((certificate, intermediates), now, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}
