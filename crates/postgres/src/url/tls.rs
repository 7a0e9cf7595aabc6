//! Interprets the TLS parameters of a connection string, and validates their combination. Pure.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::dialect::NO_REVOCATION;
use super::error::UrlError;
use super::parts::Parts;

/// The TLS mode, trusted CAs and client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    pub mode: SslMode,
    /// The trusted CAs. Always set for `VerifyCa` and `VerifyFull`, and never for `Disable`.
    pub root: Option<Root>,
    pub client: Option<ClientFiles>,
    /// The allowed minor versions of TLS 1. Includes 2 or 3.
    pub versions: RangeInclusive<u8>,
    /// Whether the handshake names the host.
    pub(crate) has_sni: bool,
}

/// libpq's `sslmode`, from the weakest to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// Never encrypted.
    Disable,
    /// Encrypted if the server allows it. No protection against an active attacker.
    Prefer,
    /// Always encrypted. The certificate is verified only if a root is configured.
    Require,
    /// Always encrypted, with a certificate from a trusted CA for any name.
    VerifyCa,
    /// Like `VerifyCa`, and the certificate must match the URL's host name or IP address.
    VerifyFull,
}

/// The source of the trusted CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Root {
    /// The system trust store.
    System,
    /// A PEM file, or an environment variable given as `env:NAME`.
    File(PathBuf),
}

/// `sslcert` and `sslkey`, each a file or `env:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The files that libpq uses by default, as far as they exist.
#[derive(Default)]
pub(super) struct DefaultFiles {
    pub(super) root: Option<PathBuf>,
    pub(super) revocations: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) passwords: Option<PathBuf>,
}

impl SslMode {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Disable => "disable",
            Self::Prefer => "prefer",
            Self::Require => "require",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-full",
        }
    }

    /// Ignores case, as JDBC does.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "disable" => Self::Disable,
            // Both try with and without TLS. Only their order differs in libpq.
            "allow" | "prefer" => Self::Prefer,
            // `no-verify` is from node-postgres.
            "require" | "no-verify" => Self::Require,
            "verify-ca" => Self::VerifyCa,
            "verify-full" => Self::VerifyFull,
            _ => return None,
        })
    }

    /// Takes `sslmode`.
    pub(super) fn take(parts: &mut Parts) -> Result<Option<Self>, UrlError> {
        let invalid = UrlError::Value {
            name: "sslmode",
            expects: "disable, allow, prefer, require, verify-ca or verify-full",
        };
        let name = parts.take("sslmode")?;
        name.map(|name| Self::from_name(&name).ok_or(invalid))
            .transpose()
    }
}

/// Takes the TLS parameters. `has_tcp` is whether any host is not a Unix socket.
pub(super) fn take(
    parts: &mut Parts,
    defaults: &DefaultFiles,
    has_tcp: bool,
) -> Result<Tls, UrlError> {
    let root = parts
        .take_set("sslrootcert")?
        .map(|root| match root.as_str() {
            "system" => Root::System,
            _ => Root::File(root.into()),
        });
    let mode = match (SslMode::take(parts)?, &root) {
        (None | Some(SslMode::VerifyFull), Some(Root::System)) => SslMode::VerifyFull,
        (Some(_), Some(Root::System)) => return Err(UrlError::SystemNeedsName),
        (mode, _) => mode.unwrap_or(SslMode::Prefer),
    };
    take_negotiation(parts, mode)?;
    let files = (parts.take_set("sslcert")?, parts.take_set("sslkey")?);
    let modes = [("allow", true), ("disable", false)];
    let expects = "allow or disable; gcache cannot require that the server asks for a certificate";
    let sends_certificate = parts.take_choice("sslcertmode", &modes, expects)? != Some(false);
    let mut tls = Tls {
        mode: SslMode::Disable,
        root: None,
        client: None,
        versions: take_versions(parts)?,
        has_sni: parts.take_choice("sslsni", &[("1", true), ("0", false)], "0 or 1")?
            != Some(false),
    };
    if mode == SslMode::Disable || !has_tcp {
        if mode > SslMode::Prefer || root.is_some() || files != (None, None) {
            let cause = if has_tcp {
                "with sslmode=disable"
            } else {
                "on a Unix socket"
            };
            let notice = format!("TLS is not used {cause}, so the TLS parameters have no effect");
            parts.notices.push(notice);
        }
        return Ok(tls);
    }
    if mode == SslMode::Prefer && (root.is_some() || defaults.root.is_some()) {
        let notice = "sslmode=prefer also connects without TLS, so a CA file does not protect the connection; \
            use sslmode=verify-full";
        parts.notices.push(notice.to_owned());
    }
    tls.mode = mode;
    tls.root = trusted(mode, root, defaults)?;
    if sends_certificate {
        tls.client = client_files(files, defaults)?;
    }
    Ok(tls)
}

/// Completes `sslrootcert` with its defaults.
fn trusted(
    mode: SslMode,
    root: Option<Root>,
    defaults: &DefaultFiles,
) -> Result<Option<Root>, UrlError> {
    // With `prefer`, libpq drops TLS if the default file does not match, so that file verifies nothing.
    let default = defaults.root.clone().filter(|_| mode > SslMode::Prefer);
    match (mode, root.or(default.map(Root::File))) {
        (SslMode::VerifyCa, None) => Err(UrlError::RootMissing),
        (SslMode::VerifyFull, None) => Ok(Some(Root::System)),
        (_, Some(Root::File(_))) if defaults.revocations.is_some() => Err(UrlError::Unsupported {
            name: "~/.postgresql/root.crl",
            remedy: NO_REVOCATION,
        }),
        (_, root) => Ok(root),
    }
}

/// Completes `sslcert` and `sslkey` with their defaults.
fn client_files(
    (certificate, key): (Option<String>, Option<String>),
    defaults: &DefaultFiles,
) -> Result<Option<ClientFiles>, UrlError> {
    let certificate = certificate
        .map(PathBuf::from)
        .or(defaults.certificate.clone());
    match (certificate, key.map(PathBuf::from)) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(UrlError::CertificateMissing),
        (Some(certificate), key) => {
            let key = key.or(defaults.key.clone()).ok_or(UrlError::KeyMissing)?;
            Ok(Some(ClientFiles { certificate, key }))
        }
    }
}

/// Direct negotiation only saves a round trip, and every PostgreSQL server also accepts the other kind.
fn take_negotiation(parts: &mut Parts, mode: SslMode) -> Result<(), UrlError> {
    let kinds = [("postgres", false), ("direct", true)];
    if parts.take_choice("sslnegotiation", &kinds, "postgres or direct")? != Some(true) {
        return Ok(());
    }
    if mode < SslMode::Require {
        return Err(UrlError::Value {
            name: "sslmode",
            expects: "require, verify-ca or verify-full with sslnegotiation=direct",
        });
    }
    let notice = "ignoring sslnegotiation=direct; gcache asks the server before it starts TLS";
    parts.notices.push(notice.to_owned());
    Ok(())
}

fn take_versions(parts: &mut Parts) -> Result<RangeInclusive<u8>, UrlError> {
    const MAX: &str = "ssl_max_protocol_version";
    let mut take = |name, default: u8| {
        let versions = [
            ("", default),
            ("TLSv1", 0),
            ("TLSv1.1", 1),
            ("TLSv1.2", 2),
            ("TLSv1.3", 3),
        ];
        let version = parts.take_choice(name, &versions, "TLSv1.2 or TLSv1.3")?;
        Ok::<_, UrlError>(version.unwrap_or(default))
    };
    let versions = take("ssl_min_protocol_version", 2)?.max(2)..=take(MAX, 3)?;
    if versions.is_empty() {
        return Err(UrlError::Value {
            name: MAX,
            expects: "at least TLSv1.2, and not below ssl_min_protocol_version",
        });
    }
    Ok(versions)
}
