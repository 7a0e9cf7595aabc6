//! Reads a process's credentials: its role's bundle, files issued by an external CA, and token files.

use std::env::VarError;
use std::io;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem;

use super::SecurityError;
use crate::config::{TextSource, TlsConfig, TokenList, redact_path, redact_variable};
use crate::file::{SECRET_MAX_BYTES, decode, read_bytes};

/// Enough for about a thousand tokens. Guards against a path to the wrong file.
const MAX_TOKEN_FILE_BYTES: u64 = 64 << 10;

/// The configured location of the credentials.
#[derive(Clone)]
pub(super) enum Source {
    Bundle(TextSource),
    Files {
        certificate: PathBuf,
        key: PathBuf,
        authorities: PathBuf,
    },
}

/// The PEM text read from a source.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum PemInput {
    Bundle(String),
    Files {
        certificate: String,
        key: String,
        authorities: String,
    },
}

impl Source {
    /// Returns the source that `tls` configures, if any.
    pub(super) fn from_config(tls: &TlsConfig) -> Option<Self> {
        if let Some(bundle) = &tls.bundle {
            return Some(Self::Bundle(bundle.clone()));
        }
        Some(Self::Files {
            certificate: tls.certificate.clone()?,
            key: tls.key.clone()?,
            authorities: tls.ca.clone()?,
        })
    }

    /// Reads the source. Blocks, so it must not run on an async worker thread.
    pub(super) fn read(&self) -> Result<PemInput, SecurityError> {
        Ok(match self {
            Self::Bundle(TextSource::File(path)) => PemInput::Bundle(file("tls.bundle", path)?),
            Self::Bundle(TextSource::Variable(name)) => {
                PemInput::Bundle(variable("tls.bundle", name)?)
            }
            Self::Bundle(TextSource::Here(secret)) => PemInput::Bundle(secret.expose().to_owned()),
            Self::Files {
                certificate,
                key,
                authorities,
            } => PemInput::Files {
                certificate: file("tls.certificate", certificate)?,
                key: file("tls.key", key)?,
                authorities: file("tls.ca", authorities)?,
            },
        })
    }
}

/// Reads a variable that holds a secret. Unlike [`VarError`], the error does not contain the value.
pub fn read_variable(name: &str) -> Result<String, &'static str> {
    std::env::var(name).map_err(|error| match error {
        VarError::NotPresent => "it is not set; expected the name of a variable, not its value",
        VarError::NotUnicode(_) => "its value is not valid UTF-8",
    })
}

/// Describes `error` without its input. The parser's own message quotes a line, which is the whole private key if the
/// line breaks were lost.
pub fn pem_error(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "a PEM section is incomplete or has lost its line breaks"
        }
        pem::Error::Base64Decode(_) => "a PEM section contains invalid base64",
        pem::Error::NoItemsFound => "found no PEM section of the expected type",
        _ => "invalid PEM",
    }
}

pub(super) fn variable(setting: &'static str, name: &str) -> Result<String, SecurityError> {
    read_variable(name).map_err(|reason| SecurityError::Unreadable {
        setting,
        place: format!("environment variable {}", redact_variable(name)),
        reason: reason.to_owned(),
    })
}

pub(super) fn file(setting: &'static str, path: &Path) -> Result<String, SecurityError> {
    let fail = |reason: String| SecurityError::Unreadable {
        setting,
        place: redact_path(path),
        reason,
    };
    let text = read_bytes(path, SECRET_MAX_BYTES).and_then(pem_text);
    text.map_err(|error| fail(error.to_string()))
}

/// Decodes PEM text. Comments between its sections may be in any encoding that extends ASCII.
pub fn pem_text(bytes: Vec<u8>) -> io::Result<String> {
    let lossy = String::from_utf8_lossy(&bytes);
    if lossy.contains("-----BEGIN ") {
        return Ok(strip_boms(&lossy));
    }
    // DER starts with the tag of a sequence and a length in the long form.
    if let [0x30, 0x81..=0x84, ..] = bytes[..] {
        let reason = "the file is in a binary format (DER or PKCS #12); convert it to PEM";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    decode(bytes).map(|text| strip_boms(&text))
}

/// Removes byte order marks, which concatenated files have on any line. The parser would skip the section after one.
pub(super) fn strip_boms(pem: &str) -> String {
    pem.replace('\u{feff}', "")
}

/// Reads and parses the token file at `path`, which may be a pipe. Blocks the thread.
pub fn read_token_file(path: &Path) -> io::Result<TokenList> {
    Ok(TokenList::from_file(&read_bytes(
        path,
        MAX_TOKEN_FILE_BYTES,
    )?))
}
