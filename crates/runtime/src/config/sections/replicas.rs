//! The read replica setting (`origin.replicas`).

use std::fmt;
use std::path::PathBuf;

use super::names::{OriginUrl, PostgresUrl};
use crate::config::connection::is_keywords;
use crate::config::redact::{redact, redact_path};
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

/// The maximum number of replicas. Every node keeps a connection pool for each.
pub(in crate::config) const MAX_REPLICAS: usize = 8;

/// A read replica of the origin.
#[derive(Clone, PartialEq, Eq)]
pub struct Replica {
    /// The connection URL.
    pub url: PostgresUrl,
    /// Overrides the user in the URL.
    pub user: Option<String>,
    /// A password file, which overrides the password in the URL.
    pub password_file: Option<PathBuf>,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replica {}", self.show())
    }
}

/// The rule for `origin.replicas`: space-separated URLs, or an array of URLs or tables.
pub(in crate::config) struct Replicas;

impl Replica {
    fn from_url(url: &str) -> Option<Self> {
        let Some(OriginUrl::Postgres(url)) = OriginUrl::parse(url) else {
            return None;
        };
        Some(Self {
            url,
            user: None,
            password_file: None,
        })
    }

    fn from_fields(fields: &[(String, String)]) -> Option<Self> {
        let field = |name: &str| fields.iter().find(|(key, _)| key == name);
        let field = |name| field(name).map(|(_, value)| value.as_str());
        let is_known =
            |(name, _): &(String, String)| ["url", "user", "password_file"].contains(&&**name);
        fields.iter().all(is_known).then_some(())?;
        Some(Self {
            user: field("user").map(str::to_owned),
            password_file: field("password_file").map(PathBuf::from),
            ..Self::from_url(field("url")?)?
        })
    }

    /// The fields as TOML, without credentials.
    fn show(&self) -> String {
        let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
        let mut fields = vec![format!("url = {}", quoted(&self.url.to_string()))];
        fields.extend(
            self.user
                .as_deref()
                .map(|user| format!("user = {}", quoted(&redact(user)))),
        );
        let file = self.password_file.as_deref().map(redact_path);
        fields.extend(file.map(|file| format!("password_file = {}", quoted(&file))));
        format!("{{ {} }}", fields.join(", "))
    }
}

impl Rule for Replicas {
    type Out = Vec<Replica>;

    fn read(&self, raw: &RawValue) -> Option<Vec<Replica>> {
        let replicas: Option<Vec<_>> = match raw {
            RawValue::Text(text) | RawValue::Untyped(text) => {
                // Each pair of a keyword/value string would become a replica of its own.
                let read = |word| Replica::from_url(word).filter(|_| !is_keywords(word));
                text.split_whitespace().map(read).collect()
            }
            RawValue::Texts(urls) => urls.iter().map(|url| Replica::from_url(url)).collect(),
            RawValue::Tables(tables) => tables
                .iter()
                .map(|fields| Replica::from_fields(fields))
                .collect(),
            _ => None,
        };
        let is_unique = |(index, replica): (usize, &Replica), list: &[Replica]| {
            list[..index].iter().all(|other| other.url != replica.url)
        };
        replicas.filter(|list| {
            list.len() <= MAX_REPLICAS
                && list.iter().enumerate().all(|entry| is_unique(entry, list))
        })
    }

    fn expects(&self) -> String {
        format!(
            "up to {MAX_REPLICAS} distinct postgres:// URLs, separated by spaces or as [[origin.replicas]] tables \
             (url, optional user and password_file), or \"\" for none"
        )
    }

    fn show(&self, value: &Vec<Replica>) -> String {
        let is_url_only = |replica: &Replica| {
            replica.user.is_none()
                && replica.password_file.is_none()
                && !is_keywords(replica.url.expose())
        };
        if value.iter().all(is_url_only) {
            let urls: Vec<_> = value
                .iter()
                .map(|replica| redact(replica.url.expose()))
                .collect();
            return toml::Value::String(urls.join(" ")).to_string();
        }
        let tables: Vec<_> = value.iter().map(Replica::show).collect();
        format!("[{}]", tables.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_urls_or_tables_and_show_no_password() {
        let untyped = |text: &str| RawValue::Untyped(text.to_owned());
        let single = Replicas.read(&untyped("postgres://u:secret@a/d")).unwrap();
        let printed = Replicas.show(&single);
        assert_eq!(printed, "\"postgres://u:***@a/d\"");
        let two = Replicas
            .read(&untyped(" postgres://a/d  postgres://b/d "))
            .unwrap();
        assert_eq!(Replicas.show(&two), "\"postgres://a/d postgres://b/d\"");
        assert_eq!(Replicas.read(&untyped("")), Some(Vec::new()));
        let table = |fields: &[(&str, &str)]| {
            let fields = fields
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            Replicas.read(&RawValue::Tables(vec![fields.collect()]))
        };
        let replica = table(&[
            ("url", "postgres://a/d"),
            ("user", "u"),
            ("password_file", "/p"),
        ]);
        assert_eq!(
            Replicas.show(&replica.unwrap()),
            "[{ url = \"postgres://a/d\", user = \"u\", password_file = \"/p\" }]"
        );
        assert_eq!(table(&[("url", "postgres://a/d"), ("pass", "x")]), None);
        assert_eq!(table(&[("user", "u")]), None);
        let keywords = table(&[("url", "host=a password=secret")]).unwrap();
        assert_eq!(
            Replicas.show(&keywords),
            "[{ url = \"host=a password=***\" }]"
        );
        for text in [
            "memory:a.csv",
            "postgres://a/d x",
            "host=a sslmode=require",
            "postgres://a/d postgres://a/d",
        ] {
            assert_eq!(Replicas.read(&untyped(text)), None, "{text}");
        }
    }
}
