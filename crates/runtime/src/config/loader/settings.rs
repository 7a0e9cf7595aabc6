//! The untyped value and source location of each setting while the layers are merged.
//!
//! `layers` fills this table, and `Config` is built from it.

use super::location::Location;
use super::report::ErrorList;
use super::schema::{Key, Schema};
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

/// Every setting of the schema with its current value.
pub(in crate::config) struct Settings {
    pub(super) schema: Schema,
    rows: Vec<Row>,
}

/// One setting.
pub(in crate::config) struct Row {
    pub(in crate::config) section: &'static str,
    pub(in crate::config) key: &'static Key,
    /// The last valid value; `None` until the defaults are applied.
    pub(in crate::config) raw: Option<RawValue>,
    /// The source location of that value.
    pub(in crate::config) location: Location,
    /// A later layer had an invalid value, so the current value is not the intended one.
    pub(in crate::config) has_error: bool,
}

/// Whether an error may quote `raw`, after redaction, as the rejected value of the setting `key`.
fn may_quote(key: &str, raw: &RawValue) -> bool {
    match key {
        "tokens" | "bundle" | "key" | "tls_key" => false,
        // Credentials can be located and redacted only if the value is a URL.
        "url" | "replicas" | "endpoint" => raw.text().is_none_or(|text| text.contains("://")),
        _ => !key.contains("password"),
    }
}

impl Settings {
    /// Creates an unset entry for every setting of `schema`.
    pub(in crate::config) fn new(schema: Schema) -> Self {
        let rows = schema
            .sections
            .iter()
            .flat_map(|section| section.keys.iter().map(|key| (section.name, key)))
            .map(|(section, key)| Row {
                section,
                key,
                raw: None,
                location: Location::Default,
                has_error: false,
            })
            .collect();
        Self { schema, rows }
    }

    /// All settings in the order of the schema.
    pub(in crate::config) fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// The setting `section.key`, if the schema has it.
    pub(in crate::config) fn row(&self, section: &str, key: &str) -> Option<&Row> {
        self.rows
            .iter()
            .find(|row| row.section == section && row.key.name == key)
    }

    /// Overrides the setting with `raw`, or reports an unknown name or an invalid value.
    pub(in crate::config) fn apply(
        &mut self,
        (section, key): (&str, &str),
        raw: RawValue,
        location: Location,
        errors: &mut ErrorList,
    ) {
        let Some(row) = self
            .rows
            .iter_mut()
            .find(|row| row.section == section && row.key.name == key)
        else {
            let (problem, remedy) = self.schema.unknown(section, key);
            errors.push(location, problem, remedy);
            return;
        };
        // A password or directory name may validly end in a line break, so it is preserved and `checks::warnings`
        // reports it.
        let raw = match key {
            "password" | "data_dir" => raw,
            _ => raw.without_line_ending(),
        };
        if row.key.rule.show_raw(&raw).is_some() {
            row.raw = Some(raw);
            row.location = location;
            row.has_error = false;
        } else {
            row.has_error = true;
            let problem = if key.ends_with("password") {
                format!("{section}.{key} is not a valid string")
            } else if !may_quote(key, &raw) {
                format!(
                    "{section}.{key} has an invalid value (not shown, because it may contain credentials)"
                )
            } else {
                format!("{section}.{key} is {}", raw.describe())
            };
            errors.push(location, problem, row.key.rule.explain(&raw));
        }
    }

    /// The value of a setting of the schema.
    pub(in crate::config) fn read<R: Rule>(&self, section: &str, key: &str, rule: &R) -> R::Out {
        self.row(section, key)
            .and_then(|row| row.raw.as_ref())
            .and_then(|raw| rule.read(raw))
            .expect("default.toml has every setting, and only valid values are applied")
    }
}
