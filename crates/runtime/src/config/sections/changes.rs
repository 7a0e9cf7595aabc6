//! Validation rules of the `[changes]` section. Pure.

use super::names::{OriginUrl, PostgresUrl};
use crate::config::syntax::rule::{Rule, Size, Text, explain_or_auto};
use crate::config::syntax::value::{ByteSize, RawValue};
use gcache_types::sql_names::is_identifier;

/// A PostgreSQL URL, or none.
pub(in crate::config) const OPTIONAL_POSTGRES_URL: Text<Option<PostgresUrl>> = Text {
    expects: "\"postgres://…\" or another PostgreSQL connection string, or \"\" to use origin.url",
    read: |text| match OriginUrl::parse(text) {
        Some(OriginUrl::Postgres(url)) => Some(Some(url)),
        _ => text.is_empty().then_some(None),
    },
    write: |url| url.as_ref().map(ToString::to_string).unwrap_or_default(),
};

/// A publication name that is the same with and without quotes.
pub(in crate::config) const PUBLICATION: Text<String> = Text {
    expects: "a name of 1 to 63 characters (a-z, 0-9 and \"_\") that does not start with a digit",
    read: |text| {
        let is_lowercase = !text.bytes().any(|byte| byte.is_ascii_uppercase());
        (is_identifier(text) && is_lowercase).then(|| text.to_owned())
    },
    write: String::clone,
};

/// A size, or `None` for "auto".
pub(in crate::config) struct SizeOrAuto(pub(in crate::config) Size);

impl Rule for SizeOrAuto {
    type Out = Option<ByteSize>;

    fn read(&self, raw: &RawValue) -> Option<Self::Out> {
        match self.0.read(raw) {
            None => (raw.text()? == "auto").then_some(None),
            size => Some(size),
        }
    }

    fn expects(&self) -> String {
        format!("{}, or \"auto\"", self.0.expects())
    }

    fn explain(&self, raw: &RawValue) -> String {
        explain_or_auto(&self.0, raw)
    }

    fn show(&self, value: &Self::Out) -> String {
        value.map_or_else(|| "\"auto\"".to_owned(), |size| self.0.show(&size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigError, Layers, LoadedConfig, load_layers};

    const ORIGIN: &str = "origin.url=postgres://pooler/app";

    fn load_with(sets: &[&str]) -> Result<LoadedConfig, ConfigError> {
        load_layers(&Layers {
            sets: sets.iter().map(|set| (*set).into()).collect(),
            ..Layers::default()
        })
    }

    #[test]
    fn the_settings_travel_with_the_origin_url_and_show_no_password() {
        let plain = load_with(&[ORIGIN]).unwrap().config;
        assert_eq!(plain.changes.publication, "gcache");
        assert_eq!(plain.origin.url, OriginUrl::parse("postgres://pooler/app"));

        let direct = "changes.url=postgres://u:sesame@primary/app";
        let loaded = load_with(&[ORIGIN, direct, "changes.publication=p_2"]).unwrap();
        let changes = &loaded.config.changes;
        assert_eq!(changes.publication, "p_2");
        assert!(changes.url.as_ref().unwrap().expose().contains("sesame"));
        assert_ne!(loaded.config, plain);
        assert!(!format!("{loaded:?} {changes:?}").contains("sesame"));
    }

    #[test]
    fn invalid_values_are_refused_without_quoting_a_password() {
        for set in [
            "changes.url=memory:rows.csv",
            "changes.url=mysql://u:sesame@primary/app",
            "changes.url=Host=primary;Password=sesame",
            "changes.publication=",
            "changes.publication=Upper",
            "changes.publication=a,b",
            "changes.publication=a'b",
            "changes.checks_per_second=1001",
        ] {
            let error = load_with(&[ORIGIN, set]).unwrap_err().to_string();
            assert!(
                error.contains("expected") && !error.contains("sesame"),
                "{error}"
            );
        }
    }
}
