//! Built-in certificate authorities (CAs): one per role of a cluster, small enough to deploy as a task secret.
//!
//! A CA's certificate restricts it to its role, so a certificate signed by the frontend CA is never accepted for a
//! node.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use time::OffsetDateTime;

use super::identity::{Identity, Scope};

/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(10 * 60);

/// A CA with its private key.
#[derive(Debug)]
pub(super) struct Authority {
    pub(super) scope: Scope,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: KeyPair,
}

/// An issued certificate and its private key.
#[derive(Debug)]
pub(super) struct IssuedCertificate {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: PrivateKeyDer<'static>,
}

/// The subject of a CA certificate. A rotated CA has the same subject, so verifiers try both.
fn subject(scope: &Scope) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(
        DnType::OrganizationName,
        format!("gcache {}", scope.cluster),
    );
    name.push(
        DnType::CommonName,
        format!("{} authority", scope.role.word()),
    );
    name
}

/// Returns the common certificate parameters, with a backdated start.
fn params(subject: DistinguishedName, now: SystemTime, until: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = OffsetDateTime::from(now - CLOCK_SKEW_MARGIN);
    params.not_after = OffsetDateTime::from(until);
    params.distinguished_name = subject;
    params
}

/// P-256 is as strong as a connection's X25519 and AES-128. A handshake with rcgen's default, P-384, takes so much CPU
/// that a starved node misses its lease while it reconnects.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn uri(text: &str) -> Result<SanType, rcgen::Error> {
    Ok(SanType::URI(text.try_into()?))
}

impl Authority {
    /// Generates a CA for `scope` that expires at `now + lifetime`.
    ///
    /// Its validity starts at least a second after `predecessor`, regardless of the clock. Rotation uses that order to
    /// distinguish the new CA from the old one.
    pub(super) fn new(
        scope: Scope,
        predecessor: Option<SystemTime>,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<Self, rcgen::Error> {
        let key = generate_key()?;
        let mut params = params(subject(&scope), now, now + lifetime);
        if let Some(predecessor_start) = predecessor {
            let earliest = OffsetDateTime::from(predecessor_start + Duration::from_secs(1));
            params.not_before = params.not_before.max(earliest);
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        params.subject_alt_names = vec![uri(&scope.to_string())?];
        Ok(Self {
            certificate: params.self_signed(&key)?.der().clone(),
            scope,
            key,
        })
    }

    /// Issues a certificate with a new key for `identity`, which expires at `until`.
    pub(super) fn issue(
        &self,
        identity: &Identity,
        now: SystemTime,
        until: SystemTime,
    ) -> Result<IssuedCertificate, rcgen::Error> {
        let key_pair = generate_key()?;
        let mut params = params(DistinguishedName::new(), now, until);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.subject_alt_names = vec![uri(&identity.to_string())?];
        // Third-party clients verify a host name and ignore the gcache URI.
        if let Ok(name) = identity.name.as_str().try_into() {
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        let issuer_params = self::params(subject(&self.scope), now, until);
        let issuer = Issuer::from_params(&issuer_params, &self.key);
        let certificate = params.signed_by(&key_pair, &issuer)?.der().clone();
        Ok(IssuedCertificate {
            certificate,
            key: PrivatePkcs8KeyDer::from(key_pair.serialize_der()).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::identity::Role;

    #[test]
    fn authorities_and_their_certificates_have_p256_keys() {
        let (now, lifetime) = (crate::clock::calendar(), Duration::from_hours(1));
        let scope = Scope {
            cluster: "east".into(),
            role: Role::Node,
        };
        let authority = Authority::new(scope, None, now, lifetime).unwrap();
        let identity = Identity::new("east", Role::Node, "a");
        let issued = authority.issue(&identity, now, now + lifetime).unwrap();
        for key in [authority.key, KeyPair::try_from(&issued.key).unwrap()] {
            assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
        }
    }
}
