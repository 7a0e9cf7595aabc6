//! The errors and warnings from validating a group.

use gcache_core::cache::{LoadError, LoadErrorKind};

/// An error or warning from validating a group before it is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether the problem prevents the group from loading.
    pub is_error: bool,
    /// The problem and its remedy. Never contains a value or a credential.
    pub text: String,
}

impl Finding {
    /// Creates a finding that prevents the group from loading.
    #[must_use]
    pub fn error(text: impl Into<String>) -> Self {
        Self {
            is_error: true,
            text: text.into(),
        }
    }

    /// Creates a finding that does not prevent the group from loading.
    #[must_use]
    pub fn warning(text: impl Into<String>) -> Self {
        Self {
            is_error: false,
            text: text.into(),
        }
    }

    /// Converts a check result: an invalid group becomes a finding, and an origin failure remains an error.
    pub fn from_check(checked: Result<(), LoadError>) -> Result<Vec<Self>, LoadError> {
        match checked {
            Ok(()) => Ok(Vec::new()),
            Err(error) => match error.kind {
                LoadErrorKind::BadStatement | LoadErrorKind::BadValue | LoadErrorKind::BadKey => {
                    Ok(vec![Self::error(error.message)])
                }
                LoadErrorKind::Unavailable
                | LoadErrorKind::Timeout
                | LoadErrorKind::TooLarge
                | LoadErrorKind::Overloaded
                | LoadErrorKind::Internal => Err(error),
            },
        }
    }
}
