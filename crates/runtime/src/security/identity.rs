//! Process identities: a SPIFFE-style URI, `gcache://CLUSTER/ROLE/NAME`, among a certificate's subject alternative
//! names. Performs no I/O.

use std::fmt;
use std::str::FromStr;

use crate::config::is_name;

/// The prefix of identity URIs.
const SCHEME: &str = "gcache://";

/// The wildcard name, for a certificate that several processes share.
const ANY: &str = "*";

/// Maximum length of a process name.
const MAX_NAME_CHARS: usize = 63;

/// A process's role, which determines its permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Caches values and replicates the topology.
    Node,
    /// Requests values from nodes.
    Frontend,
    /// Changes members, groups and settings.
    Operator,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 3] = [Self::Node, Self::Frontend, Self::Operator];

    /// The role's name in certificates and file names.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Frontend => "frontend",
            Self::Operator => "operator",
        }
    }

    fn read(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.word() == name)
    }
}

/// The identity of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster name.
    pub cluster: String,
    /// The process's role.
    pub role: Role,
    /// The process name, or `*` for a shared certificate.
    pub name: String,
}

impl Identity {
    /// Creates an identity. `name` is lowercased and truncated, and invalid characters become hyphens.
    #[must_use]
    pub fn new(cluster: &str, role: Role, name: &str) -> Self {
        let sanitize = |c: char| match c.to_ascii_lowercase() {
            c if c.is_ascii_alphanumeric() || c == '.' => c,
            _ => '-',
        };
        let name: String = name.chars().take(MAX_NAME_CHARS).map(sanitize).collect();
        let name = name.trim_matches(['-', '.']);
        Self {
            cluster: cluster.to_owned(),
            role,
            name: if name.is_empty() { role.word() } else { name }.to_owned(),
        }
    }

    /// Whether this identity matches `name`, exactly or by wildcard.
    #[must_use]
    pub fn speaks_for(&self, name: &str) -> bool {
        self.name == name || self.name == ANY
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            role,
            name,
        } = self;
        write!(f, "{SCHEME}{cluster}/{}/{name}", role.word())
    }
}

/// A string is not a valid identity URI.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not of the form gcache://CLUSTER/ROLE/NAME")]
pub struct ParseIdentityError;

impl FromStr for Identity {
    type Err = ParseIdentityError;

    fn from_str(uri: &str) -> Result<Self, ParseIdentityError> {
        let rest = uri.strip_prefix(SCHEME).ok_or(ParseIdentityError)?;
        let (scope, name) = rest.rsplit_once('/').ok_or(ParseIdentityError)?;
        let Scope { cluster, role } = Scope::read(scope).ok_or(ParseIdentityError)?;
        let is_valid = name == ANY || is_name(name);
        is_valid
            .then(|| Self {
                cluster,
                role,
                name: name.to_owned(),
            })
            .ok_or(ParseIdentityError)
    }
}

/// The cluster and role for which a CA may sign. Stored in the CA's certificate as `gcache://CLUSTER/ROLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) cluster: String,
    pub(super) role: Role,
}

impl Scope {
    fn read(text: &str) -> Option<Self> {
        let (cluster, role) = text.split_once('/')?;
        is_name(cluster).then_some(())?;
        Some(Self {
            cluster: cluster.to_owned(),
            role: Role::read(role)?,
        })
    }

    /// Parses a scope URI.
    pub(super) fn from_uri(uri: &str) -> Option<Self> {
        Self::read(uri.strip_prefix(SCHEME)?)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.cluster, self.role.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips() {
        for (text, role, name) in [
            ("gcache://east/node/a-1", Role::Node, "a-1"),
            ("gcache://east/frontend/*", Role::Frontend, "*"),
            ("gcache://east/operator/ann", Role::Operator, "ann"),
        ] {
            let identity: Identity = text.parse().unwrap();
            assert_eq!(
                (
                    identity.cluster.as_str(),
                    identity.role,
                    identity.name.as_str()
                ),
                ("east", role, name)
            );
            assert_eq!(identity.to_string(), text);
            assert!(identity.speaks_for(name));
            assert_eq!(identity.speaks_for("b"), name == "*");
        }
        for text in [
            "spiffe://east/node/a",
            "gcache://east/node",
            "gcache://east/king/a",
            "gcache://east/node/",
            "gcache:///node/a",
            "gcache://east/node/a/b",
            "gcache://east/node/A B",
        ] {
            assert_eq!(text.parse::<Identity>(), Err(ParseIdentityError), "{text}");
        }
        let sanitized = Identity::new("east", Role::Frontend, "-Ann's_Mac-");
        assert_eq!(sanitized.to_string().parse(), Ok(sanitized.clone()));
        assert_eq!(sanitized.name, "ann-s-mac");
        let scope = Scope::from_uri("gcache://east/node").unwrap();
        assert_eq!(scope.to_string(), "gcache://east/node");
        assert_eq!(Scope::from_uri("gcache://east/node/a"), None);
    }
}
