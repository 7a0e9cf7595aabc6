//! Verifies the certificate of a PostgreSQL server as libpq does: OpenSSL validates the chain, and the host name is
//! matched separately.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyParam;
use openssl::x509::{X509, X509PurposeId, X509StoreContext, X509VerifyResult};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme, crypto};
use webpki::{RawPublicKeyEntity, anchor_from_trusted_cert, spki_for_anchor};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{self, Decode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::{Certificate, TbsCertificate};

use super::roots::algorithms;

/// The default of current distributions and of OpenSSL 3.2 and later: no SHA-1, and no RSA key below 2048 bits.
const SECURITY_LEVEL: i32 = 2;

/// The CAs that are trusted for a database.
pub struct DatabaseRoots(X509Store);

/// A parsed certificate for [`DatabaseRoots`].
pub struct DatabaseCa(X509);

impl DatabaseCa {
    /// Returns `None` if the certificate is malformed.
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        X509::from_der(certificate).ok().map(Self)
    }
}

impl DatabaseRoots {
    /// Builds a store that trusts only `cas` for server certificates.
    pub fn new(cas: Vec<DatabaseCa>) -> Self {
        let build = || -> Result<X509Store, ErrorStack> {
            let (mut store, mut parameters) = (X509StoreBuilder::new()?, X509VerifyParam::new()?);
            parameters.set_purpose(X509PurposeId::SSL_SERVER)?;
            parameters.set_auth_level(SECURITY_LEVEL);
            store.set_param(&parameters)?;
            for DatabaseCa(ca) in cas {
                store.add_cert(ca)?;
            }
            Ok(store.build())
        };
        Self(build().expect("OpenSSL fails to store parsed certificates only without memory"))
    }

    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let result = || -> Result<Option<X509VerifyResult>, ErrorStack> {
            let (certificate, mut chain) = (X509::from_der(end_entity)?, Stack::new()?);
            for intermediate in intermediates {
                chain.push(X509::from_der(intermediate)?)?;
            }
            X509StoreContext::new()?.init(&self.0, &certificate, &chain, |context| {
                Ok((!context.verify_cert()?).then(|| context.error()))
            })
        };
        match result().map_err(malformed)? {
            None => Ok(()),
            Some(failure) => Err(classify(failure).into()),
        }
    }
}

impl fmt::Debug for DatabaseRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatabaseRoots")
    }
}

/// Maps the `X509_V_ERR_*` codes that have a specific remedy. The others keep OpenSSL's description.
fn classify(failure: X509VerifyResult) -> CertificateError {
    match failure.as_raw() {
        // The issuer is missing, or the chain ends at a self-signed certificate that is not trusted.
        2 | 18..=21 => CertificateError::UnknownIssuer,
        7 => CertificateError::BadSignature,
        9 => CertificateError::NotValidYet,
        10 => CertificateError::Expired,
        26 => CertificateError::InvalidPurpose,
        _ => CertificateError::Other(OtherError(Arc::new(failure))),
    }
}

/// The verification level for a PostgreSQL server's certificate.
///
/// In every case the server must prove that it has the certificate's key, which channel binding relies on.
#[derive(Debug)]
pub enum DatabaseVerifier {
    /// Any certificate.
    Any,
    /// A certificate for any name from one of these CAs.
    Chain(Arc<DatabaseRoots>),
    /// A certificate for the server's name from one of these CAs.
    ChainAndName(Arc<DatabaseRoots>),
}

/// The public key in a certificate of any version.
///
/// # Errors
/// The certificate is malformed.
pub fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let anchor = anchor_from_trusted_cert(certificate).map_err(malformed)?;
    Ok(spki_for_anchor(&anchor))
}

/// The `tls-server-end-point` of RFC 5929. `None` if the certificate's signature names no hash function.
pub fn server_end_point(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let certificate = X509::from_der(certificate).ok()?;
    let signature = certificate.signature_algorithm().object().nid();
    let digest = match signature.signature_algorithms()?.digest {
        Nid::MD5 | Nid::SHA1 => MessageDigest::sha256(),
        other => MessageDigest::from_nid(other)?,
    };
    Some(certificate.digest(digest).ok()?.to_vec())
}

fn malformed<E>(_: E) -> Error {
    CertificateError::BadEncoding.into()
}

impl ServerCertVerifier for DatabaseVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Any => {}
            Self::Chain(roots) => roots.verify(end_entity, intermediates)?,
            Self::ChainAndName(roots) => {
                roots.verify(end_entity, intermediates)?;
                let certificate = Certificate::from_der(end_entity).map_err(malformed)?;
                check_name(certificate.tbs_certificate(), server_name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(malformed)?;
        // In TLS 1.2, a scheme does not determine the curve.
        let schemes = algorithms().mapping.iter();
        let mut candidates = schemes
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter());
        if candidates.any(|it| {
            key.verify_signature(*it, message, signature.signature())
                .is_ok()
        }) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

fn alternative_names(fields: &TbsCertificate) -> der::Result<Vec<GeneralName>> {
    let names = fields.get_extension::<SubjectAltName>()?;
    Ok(names.map(|(_, names)| names.0).unwrap_or_default())
}

/// Matches `host` with the alternative names, and with the first common name unless one of them is of the host's kind.
fn check_name(fields: &TbsCertificate, host: &ServerName<'_>) -> Result<(), Error> {
    let is_address = matches!(host, ServerName::IpAddress(_));
    let (mut names, mut has_same_kind) = (Vec::new(), false);
    for name in alternative_names(fields).map_err(malformed)? {
        match name {
            GeneralName::DnsName(name) => {
                has_same_kind |= !is_address;
                names.push(name.to_string());
            }
            GeneralName::IpAddress(octets) => {
                has_same_kind |= is_address;
                let octets = octets.as_bytes();
                let address = <[u8; 4]>::try_from(octets).map(IpAddr::from);
                let address = address.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from));
                names.push(address.map_err(malformed)?.to_string());
            }
            _ => {}
        }
    }
    let mut attributes = fields.subject().iter();
    if !has_same_kind && let Some(name) = attributes.find(|it| it.oid == COMMON_NAME) {
        names.push(String::from_utf8_lossy(name.value.value()).into_owned());
    }
    let text = host.to_str();
    // A wildcard stands for exactly one label.
    let parent = text.split_once('.').filter(|_| !is_address);
    let wildcard = parent.map(|(_, parent)| format!("*.{parent}"));
    let accepted = [Some(text.as_ref()), wildcard.as_deref()];
    let is_match = |name: &String| {
        accepted
            .iter()
            .flatten()
            .any(|it| name.eq_ignore_ascii_case(it))
    };
    // libpq gives up at a name with a NUL.
    let mut valid = names.iter().take_while(|name| !name.contains('\0'));
    if valid.any(is_match) {
        return Ok(());
    }
    Err(Error::InvalidCertificate(
        CertificateError::NotValidForNameContext {
            expected: host.to_owned(),
            presented: names,
        },
    ))
}
