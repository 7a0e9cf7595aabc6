//! Secret settings, such as a password given outside the origin's URL. Pure.
//!
//! `Debug`, `--print-config` and messages show only whether a secret is set.

use std::fmt;

use crate::config::redact::HIDDEN;
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

/// A credential. `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub(in crate::config) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// Returns the plaintext credential. It is meant for the database driver, and must not appear in messages.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({HIDDEN})")
    }
}

/// A secret, or none.
pub(in crate::config) struct OptionalSecret;

impl Rule for OptionalSecret {
    type Out = Option<Secret>;

    fn read(&self, raw: &RawValue) -> Option<Option<Secret>> {
        let text = raw.text().filter(|text| !text.contains('\0'))?;
        Some((!text.is_empty()).then(|| Secret::new(text)))
    }

    fn expects(&self) -> String {
        "a string, or \"\" for none".to_owned()
    }

    fn show(&self, value: &Option<Secret>) -> String {
        let text = value.as_ref().map_or("", |_| HIDDEN);
        format!("{text:?}")
    }
}
