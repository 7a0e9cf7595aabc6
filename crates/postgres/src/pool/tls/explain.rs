//! Describes a failed TLS handshake with its cause and remedy. rustls prints most errors as Rust values.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The maximum number of a certificate's names in a message.
const MAX_NAMES: usize = 3;

const NO_COMMON_ALGORITHM: &str = "gcache and the server have no TLS algorithm in common; the server's certificate \
    needs an RSA, P-256, P-384 or Ed25519 key (not P-521), and the server must allow ECDHE on X25519, P-256 or P-384 \
    with AES-GCM or ChaCha20";

const NO_COMMON_VERSION: &str = "gcache and the server have no TLS version in common; allow TLS 1.2 or 1.3 on the \
    server, and check ssl_min_protocol_version and ssl_max_protocol_version";

/// Returns the description, if `error` is from TLS.
pub(crate) fn explain(error: &io::Error) -> Option<String> {
    let text = match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(error) => {
            return Some(format!(
                "the server's certificate {}",
                certificate_problem(error)
            ));
        }
        Error::AlertReceived(Alert::ProtocolVersion) => NO_COMMON_VERSION,
        Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) => {
            NO_COMMON_ALGORITHM
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate; set sslcert and sslkey"
        }
        Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::DecryptError,
        ) => {
            "the server rejected the client certificate; sslcert must be current, be issued by a CA in the server's \
             ssl_ca_file, and include any intermediate CAs"
        }
        Error::AlertReceived(_) => "the server ended the TLS session; its log has the reason",
        Error::PeerIncompatible(_) => {
            "the server's TLS is too old; it must support TLS 1.2 or 1.3 with ECDHE, and AES-GCM or ChaCha20"
        }
        _ => {
            "the server sent an invalid TLS message; check that the host and port lead to PostgreSQL"
        }
    };
    Some(text.to_owned())
}

fn certificate_problem(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let names = &presented[..presented.len().min(MAX_NAMES)];
            return format!(
                "is for {names:?}, not for {:?}; connect by one of its names, or use sslmode=verify-ca with a CA file",
                expected.to_str()
            );
        }
        CertificateError::UnknownIssuer => {
            "is not issued by a trusted CA; put its root CA, and any intermediate CA that the server omits, in the \
             file that sslrootcert names (or PGSSLROOTCERT, or ~/.postgresql/root.crt)"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "or its CA has expired; renew it, or check this machine's clock"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "or its CA is not valid yet; check this machine's clock"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "or its CA is not meant for a server; the certificate needs the key usages digitalSignature and serverAuth, \
             and a CA needs keyCertSign"
        }
        CertificateError::BadSignature => {
            "has a signature that cannot be verified; check that sslrootcert has the CA that issued it, and that RSA \
             keys have at least 2048 bits"
        }
        CertificateError::Other(reason) => {
            return format!(
                "has an invalid chain: {reason}; examine it with `openssl verify`, and reissue it"
            );
        }
        _ => "is malformed; examine it with `openssl x509`, and reissue it",
    };
    text.to_owned()
}
