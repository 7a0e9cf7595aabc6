//! The error for an invalid key.

use std::borrow::Cow;

use super::MAX_SUGGESTION_BYTES;

/// An invalid key. The message describes the expected format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key of this group must be {expects}")]
pub struct InvalidKey {
    expects: Cow<'static, str>,
}

impl InvalidKey {
    /// Describes the accepted form, with the canonical spelling of the rejected key if it has one.
    pub(super) fn new(expects: impl Into<Cow<'static, str>>, canonical: Option<String>) -> Self {
        let mut expects = expects.into();
        if let Some(key) = canonical.filter(|key| (1..=MAX_SUGGESTION_BYTES).contains(&key.len())) {
            expects = format!("{expects}; did you mean \"{key}\"?").into();
        }
        Self { expects }
    }
}
