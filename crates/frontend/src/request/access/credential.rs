//! What a client has presented, and the reasons to refuse it.

use gcache_types::token_proof::{TokenDigest, digest};

/// The credential that a client presented.
#[derive(Clone, Copy)]
pub(crate) enum Credential {
    Missing,
    /// A credential that is not a token, such as a password in HTTP's Basic scheme.
    WrongScheme,
    /// The SHA-256 digest of a token, which may or may not be known.
    Token(TokenDigest),
    /// No token, from a client that has failed the check of its user.
    Stranger,
    /// A local client of root or the user of this process, with the token that it may have sent for a group.
    OwnUser(Option<TokenDigest>),
}

impl Credential {
    /// Hashes a token.
    pub(crate) fn token(token: &[u8]) -> Self {
        Self::Token(digest(token))
    }

    /// The credential of the same client after it has sent `token`.
    pub(crate) fn with_token(&self, token: &[u8]) -> Self {
        match self {
            Self::OwnUser(_) => Self::OwnUser(Some(digest(token))),
            _ => Self::token(token),
        }
    }

    #[inline]
    pub(crate) fn is_own_user(&self) -> bool {
        matches!(self, Self::OwnUser(_))
    }

    pub(in crate::request) fn digest(&self) -> Result<&TokenDigest, Refusal> {
        match self {
            Self::Missing | Self::OwnUser(None) => Err(Refusal::Missing),
            Self::WrongScheme => Err(Refusal::Scheme),
            Self::Stranger => Err(Refusal::User),
            Self::Token(digest) | Self::OwnUser(Some(digest)) => Ok(digest),
        }
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Missing => "Missing",
            Self::WrongScheme => "WrongScheme",
            Self::Token(_) => "Token",
            Self::Stranger => "Stranger",
            Self::OwnUser(_) => "OwnUser",
        })
    }
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The request has no token.
    Missing,
    /// The `Authorization` scheme is not `Bearer`.
    Scheme,
    /// The token is unknown.
    Unknown,
    /// The token lacks the required scope.
    Scope,
    /// The token is restricted to other groups.
    Group,
    /// The request has no token, and is not from root or the user of this process.
    User,
}

impl Refusal {
    pub(super) const ALL: [(Self, &'static str); 6] = [
        (Self::Missing, "missing"),
        (Self::Scheme, "scheme"),
        (Self::Unknown, "unknown"),
        (Self::Scope, "scope"),
        (Self::Group, "group"),
        (Self::User, "user"),
    ];
}
