//! The mTLS mode, and the source of the CA bundle.

use std::fmt;
use std::path::PathBuf;

use super::secret::Secret;
use crate::config::redact::{HIDDEN, redact_path, redact_variable};
use crate::config::syntax::rule::Text;

/// Whether connections between processes are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// TLS if a certificate or a bundle is configured. Otherwise, plaintext is allowed only on the local machine.
    Auto,
    /// Plaintext only.
    Off,
    /// TLS with peers that support it, and plaintext with the others.
    Migrate,
    /// TLS only; plaintext connections are rejected.
    Required,
}

impl TlsMode {
    const ALL: [Self; 4] = [Self::Auto, Self::Off, Self::Migrate, Self::Required];

    /// The name used in settings.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Off => "off",
            Self::Migrate => "migrate",
            Self::Required => "required",
        }
    }
}

/// Parser and formatter for the TLS mode.
pub(in crate::config) const TLS_MODE: Text<TlsMode> = Text {
    expects: "\"auto\", \"off\", \"migrate\" or \"required\"",
    read: |text| TlsMode::ALL.into_iter().find(|mode| mode.word() == text),
    write: |mode| mode.word().to_owned(),
};

/// The source of secret text that must not appear in command-line arguments.
#[derive(Clone, PartialEq, Eq)]
pub enum TextSource {
    /// A file.
    File(PathBuf),
    /// An environment variable, which is how ECS injects secrets.
    Variable(String),
    /// Inline PEM text, as when ECS injects the secret into the setting's own variable.
    Here(Secret),
}

/// The marker that identifies PEM text.
const PEM: &str = "-----BEGIN ";

/// The prefix of a variable name.
const VARIABLE: &str = "env:";

impl TextSource {
    /// Parses PEM text, `env:NAME` or a file path. Returns `None` if the name or path is invalid.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        if text.contains(PEM) {
            return Some(Self::Here(Secret::new(text)));
        }
        match text.strip_prefix(VARIABLE) {
            Some(name) => {
                let is_valid = !name.is_empty() && !name.contains(['=', '\0']);
                is_valid.then(|| Self::Variable(name.to_owned()))
            }
            None => {
                let is_valid = !text.is_empty() && !text.contains('\0');
                is_valid.then(|| Self::File(PathBuf::from(text)))
            }
        }
    }

    fn write(&self) -> String {
        match self {
            Self::File(path) => redact_path(path),
            Self::Variable(name) => format!("{VARIABLE}{}", redact_variable(name)),
            Self::Here(_) => HIDDEN.to_owned(),
        }
    }
}

impl fmt::Debug for TextSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TextSource").field(&self.write()).finish()
    }
}

/// The rule for `tls.bundle`, which may be empty.
pub(in crate::config) const OPTIONAL_SOURCE: Text<Option<TextSource>> = Text {
    expects: "a file path, \"env:NAME\" for an environment variable, the PEM text of the bundle, or \"\" for none",
    read: |text| match text {
        "" => Some(None),
        text => TextSource::read(text).map(Some),
    },
    write: |source| source.as_ref().map(TextSource::write).unwrap_or_default(),
};
