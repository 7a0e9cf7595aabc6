//! Verifies the certificate of a server against CAs that are within their validity period.
//!
//! rustls keeps no dates for trust anchors, so its own verifier accepts an expired CA. OpenSSL does not.

use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::anchor_from_trusted_cert;
use x509_cert::der::Decode;

/// The algorithms of every TLS connection.
#[expect(
    deprecated,
    reason = "the provider with post-quantum key exchange would add a large C library"
)]
pub fn cryptography() -> CryptoProvider {
    crypto::ring::default_provider()
}

/// The first and the last second at which a certificate is valid. `None` if it cannot be parsed.
pub(super) fn validity(certificate: &CertificateDer<'_>) -> Option<(SystemTime, SystemTime)> {
    let certificate = x509_cert::Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let at = |time: x509_cert::time::Time| SystemTime::UNIX_EPOCH + time.to_unix_duration();
    Some((at(validity.not_before), at(validity.not_after)))
}

/// A trusted CA with its validity period.
#[derive(Clone, Debug)]
pub(super) struct TrustedCa {
    pub(super) anchor: TrustAnchor<'static>,
    not_before: SystemTime,
    pub(super) not_after: SystemTime,
}

impl TrustedCa {
    /// Parses a CA certificate, or returns why it cannot be used.
    pub(super) fn new(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let anchor = anchor_from_trusted_cert(certificate).map_err(|error| error.to_string())?;
        let (not_before, not_after) =
            validity(certificate).ok_or("failed to read the validity period")?;
        Ok(Self {
            anchor: anchor.to_owned(),
            not_before,
            not_after,
        })
    }

    /// Checks the validity period by the rule that applies to any other certificate: both ends are inclusive.
    pub(super) fn check(&self, now: UnixTime) -> Result<(), CertificateError> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        if now < self.not_before {
            Err(CertificateError::NotValidYet)
        } else if now > self.not_after {
            Err(CertificateError::Expired)
        } else {
            Ok(())
        }
    }
}

/// Accepts a certificate for the server's name from one of these CAs.
#[derive(Debug)]
pub(super) struct ServerVerifier(pub(super) Vec<TrustedCa>);

pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    cryptography().signature_verification_algorithms
}

fn verify_chain(
    cas: &[TrustedCa],
    certificate: &ParsedCertificate<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let all = algorithms().all;
    let verify = |roots: Vec<TrustAnchor<'static>>| {
        let store = RootCertStore { roots };
        verify_server_cert_signed_by_trust_anchor(certificate, &store, intermediates, now, all)
    };
    let current = cas.iter().filter(|ca| ca.check(now).is_ok());
    verify(current.map(|ca| ca.anchor.clone()).collect()).map_err(|error| {
        // If the issuer is outside its validity period, report that instead of an unknown issuer.
        let outdated = cas.iter().find_map(|ca| {
            let reason = ca.check(now).err()?;
            verify(vec![ca.anchor.clone()]).ok().map(|()| reason)
        });
        outdated.map_or(error, Error::InvalidCertificate)
    })
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_chain(&self.0, &certificate, intermediates, now)?;
        verify_server_name(&certificate, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
