//! Client authentication settings: the access mode, bearer tokens and scopes.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use crate::config::redact::{HIDDEN, redact_path, redact_variable};
use crate::config::syntax::rule::{Choice, Rule};
use crate::config::syntax::value::RawValue;
use gcache_core::topology::model::rules::{is_group_name, is_name};

/// Selects the requests that require a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All requests, except those of root and the same local user while no token is configured.
    Auto,
    /// No requests.
    Open,
    /// Invalidations.
    Delete,
    /// Reads and invalidations.
    All,
}

/// The rule for `frontend.access`.
pub(in crate::config) const ACCESS: Choice<Access> = Choice(&[
    (Access::Auto, "auto"),
    (Access::Open, "open"),
    (Access::Delete, "delete"),
    (Access::All, "all"),
]);

/// A permission that a token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Read values.
    Read,
    /// Invalidate cached values.
    Delete,
}

impl Scope {
    /// All scopes, with their names in settings.
    pub const ALL: [(Self, &'static str); 2] = [(Self::Read, "read"), (Self::Delete, "delete")];

    fn from_name(name: &str) -> Option<Self> {
        let entry = Self::ALL.iter().find(|(_, candidate)| *candidate == name);
        entry.map(|(scope, _)| *scope)
    }
}

/// The source of a token's value.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenSource {
    /// A SHA-256 digest, so that only the client stores the token.
    Digest([u8; 32]),
    /// A file with one token per line. Multiple lines allow rotation.
    File(PathBuf),
    /// An environment variable.
    Variable(String),
}

impl TokenSource {
    /// The field as TOML. A digest is hidden because it looks the same as a hexadecimal token given in its place.
    fn show(&self) -> String {
        let (field, value) = match self {
            Self::Digest(_) => ("sha256", HIDDEN.to_owned()),
            Self::File(path) => ("file", redact_path(path)),
            Self::Variable(name) => ("env", redact_variable(name)),
        };
        format!("{field} = {}", toml::Value::String(value))
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenSource({})", self.show())
    }
}

/// A client's bearer token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The name used in logs and metrics.
    pub name: String,
    /// The source of the token's value.
    pub source: TokenSource,
    /// The granted permissions.
    pub scopes: Vec<Scope>,
    /// The groups that the token can access; empty for all groups.
    pub groups: Vec<String>,
}

/// An entry of `frontend.tokens`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfig {
    /// The credential that a client presents.
    pub token: Token,
    /// The limit on the token's connections to one frontend.
    pub max_connections: Option<NonZeroUsize>,
}

/// The value of `frontend.tokens`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfigs(pub Vec<TokenConfig>);

/// The maximum number of tokens, because a client's token is compared with each.
const MAX_TOKENS: usize = 64;

/// The separator of list items within a field.
const COMMA: char = ',';

pub(in crate::config) fn digest(hex: &str) -> Option<[u8; 32]> {
    let digits: Option<Vec<u8>> = hex
        .chars()
        .map(|digit| digit.to_digit(16).map(|digit| digit as u8))
        .collect();
    let bytes: Vec<u8> = digits?
        .chunks(2)
        .map(|pair| pair[0] << 4 | pair.get(1).copied().unwrap_or(0))
        .collect();
    bytes.try_into().ok().filter(|_| hex.len() == 64)
}

impl TokenConfig {
    fn from_fields(fields: &[(String, String)]) -> Option<Self> {
        const KNOWN: [&str; 7] = [
            "name",
            "sha256",
            "file",
            "env",
            "scopes",
            "groups",
            "max_connections",
        ];
        let field = |name: &str| {
            let entry = fields.iter().find(|(key, _)| key == name);
            entry.map(|(_, value)| value.as_str())
        };
        let is_known = |(name, _): &(String, String)| KNOWN.contains(&name.as_str());
        fields.iter().all(is_known).then_some(())?;
        let source = match (field("sha256"), field("file"), field("env")) {
            (Some(hex), None, None) => TokenSource::Digest(digest(hex)?),
            (None, Some(path), None) if !path.is_empty() => TokenSource::File(path.into()),
            (None, None, Some(name)) if !name.is_empty() && !name.contains(['=', '\0']) => {
                TokenSource::Variable(name.to_owned())
            }
            _ => return None,
        };
        let scopes: Option<Vec<_>> = match field("scopes") {
            Some(scopes) => scopes
                .split(COMMA)
                .map(|name| Scope::from_name(name.trim()))
                .collect(),
            None => Some(Scope::ALL.map(|(scope, _)| scope).to_vec()),
        };
        let groups = field("groups").map_or_else(Vec::new, |names| {
            let names = names.split(COMMA).map(|name| name.trim().to_owned());
            names.collect()
        });
        groups
            .iter()
            .all(|name| is_group_name(name))
            .then_some(())?;
        let token = Token {
            name: field("name").filter(|name| is_name(name))?.to_owned(),
            source,
            scopes: scopes?,
            groups,
        };
        let max_connections = field("max_connections").map(str::parse).transpose().ok()?;
        Some(Self {
            token,
            max_connections,
        })
    }

    /// Parses the inline form, such as `name=app;env=TOKEN;scopes=read`.
    fn read(text: &str) -> Option<Self> {
        let field = |field: &str| {
            let (name, value) = field.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        };
        let fields: Option<Vec<_>> = text.split(';').map(field).collect();
        Self::from_fields(&fields?)
    }

    /// The fields as TOML, without credentials.
    fn show(&self) -> String {
        let token = &self.token;
        let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
        let scopes = Scope::ALL
            .iter()
            .filter(|(scope, _)| token.scopes.contains(scope));
        let scopes: Vec<_> = scopes.map(|(_, name)| *name).collect();
        let mut fields = vec![
            format!("name = {}", quoted(&token.name)),
            token.source.show(),
            format!("scopes = {scopes:?}"),
        ];
        if !token.groups.is_empty() {
            fields.push(format!("groups = {:?}", token.groups));
        }
        fields.extend(
            self.max_connections
                .map(|limit| format!("max_connections = {limit}")),
        );
        format!("{{ {} }}", fields.join(", "))
    }
}

/// The rule for `frontend.tokens`: an array of tables, or space-separated tokens in the inline form.
pub(in crate::config) struct Tokens;

impl Rule for Tokens {
    type Out = TokenConfigs;

    fn read(&self, raw: &RawValue) -> Option<TokenConfigs> {
        let tokens: Option<Vec<_>> = match raw {
            RawValue::Text(text) | RawValue::Untyped(text) => {
                text.split_whitespace().map(TokenConfig::read).collect()
            }
            RawValue::Texts(items) if items.is_empty() => Some(Vec::new()),
            RawValue::Tables(tables) => tables
                .iter()
                .map(|fields| TokenConfig::from_fields(fields))
                .collect(),
            _ => None,
        };
        let is_valid = |list: &Vec<TokenConfig>| {
            let names: BTreeSet<_> = list.iter().map(|config| &config.token.name).collect();
            list.len() <= MAX_TOKENS && names.len() == list.len()
        };
        tokens.filter(is_valid).map(TokenConfigs)
    }

    fn expects(&self) -> String {
        format!(
            "up to {MAX_TOKENS} tokens, as [[frontend.tokens]] tables (a unique name; one of sha256, file and \
             env; optional scopes, groups and max_connections) or as space-separated items such as \
             \"name=app;env=TOKEN;scopes=read\", or \"\" for none"
        )
    }

    fn show(&self, value: &TokenConfigs) -> String {
        match value.0.as_slice() {
            [] => "\"\"".to_owned(),
            tokens => {
                let tokens: Vec<_> = tokens.iter().map(TokenConfig::show).collect();
                format!("[{}]", tokens.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_from_a_table_or_a_word() {
        let table = |fields: &[(&str, &str)]| {
            let fields = fields.iter();
            let fields = fields.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            Tokens.read(&RawValue::Tables(vec![fields.collect()]))
        };
        let inline = |text: &str| Tokens.read(&RawValue::Untyped(text.to_owned()));
        let hex = "0a".repeat(32);
        let single = table(&[
            ("name", "app"),
            ("sha256", &hex),
            ("scopes", "read"),
            ("groups", "a,b"),
        ]);
        let single = single.unwrap();
        assert_eq!(single.0[0].token.source, TokenSource::Digest([10; 32]));
        assert_eq!(single.0[0].token.scopes, [Scope::Read]);
        assert_eq!(single.0[0].token.groups, ["a", "b"]);
        let same = inline(&format!("name=app;sha256={hex};scopes=read;groups=a,b"));
        assert_eq!(same.as_ref(), Some(&single));
        assert_eq!(
            Tokens.show(&single),
            "[{ name = \"app\", sha256 = \"***\", scopes = [\"read\"], groups = [\"a\", \"b\"] }]"
        );
        let two = inline("name=a;env=A name=b;file=/run/b;max_connections=9").unwrap();
        assert_eq!((two.0.len(), two.0[0].token.scopes.len()), (2, 2));
        assert!(Tokens.show(&two).ends_with("max_connections = 9 }]"));
        for text in [
            "name=a;env=A name=a;env=B",
            "name=a",
            "env=A",
            "name=a;env=A;file=x",
            "name=a;sha256=0a",
            "name=a;env=A;scopes=write",
            "name=a;env=A;groups=A",
            "name=a;env=A;more=x",
            "name=a;env=A;max_connections=0",
            "name=a;env=A;max_connections=many",
        ] {
            assert_eq!(inline(text), None, "{text}");
        }
    }
}
