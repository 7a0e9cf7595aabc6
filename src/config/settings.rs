//! The untyped value and source location of each setting while the layers are merged.
//!
//! `layers` fills this table, and `Config` is built from it.

use super::place::Place;
use super::report::Mistakes;
use super::rule::Rule;
use super::schema::{Key, Schema};
use super::value::Given;

/// Every setting of the schema with its current value.
pub(super) struct Settings {
    schema: Schema,
    rows: Vec<Row>,
}

/// One setting.
pub(super) struct Row {
    pub(super) section: &'static str,
    pub(super) key: &'static Key,
    /// The last valid value; `None` until the defaults are applied.
    pub(super) given: Option<Given>,
    /// The source location of that value.
    pub(super) place: Place,
    /// A later layer had an invalid value, so the current value is not the intended one.
    pub(super) doubtful: bool,
}

/// Whether an error may quote `given`, after redaction, as the rejected value of the setting `key`.
fn may_quote(key: &str, given: &Given) -> bool {
    match key {
        "tokens" | "bundle" | "key" | "tls_key" => false,
        // Only in a URL can the credentials be located.
        "url" | "replicas" | "endpoint" => given.text().is_none_or(|text| text.contains("://")),
        _ => !key.contains("password"),
    }
}

impl Settings {
    /// Creates an unset entry for every setting of `schema`.
    pub(super) fn new(schema: Schema) -> Self {
        let rows = schema
            .sections
            .iter()
            .flat_map(|section| section.keys.iter().map(|key| (section.name, key)))
            .map(|(section, key)| Row {
                section,
                key,
                given: None,
                place: Place::Default,
                doubtful: false,
            })
            .collect();
        Self { schema, rows }
    }

    /// All settings in the order of the schema.
    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// The setting `section.key`, if the schema has it.
    pub(super) fn row(&self, section: &str, key: &str) -> Option<&Row> {
        self.rows
            .iter()
            .find(|row| row.section == section && row.key.name == key)
    }

    /// Overrides the setting with `given`, or reports an unknown name or an invalid value.
    pub(super) fn lay(
        &mut self,
        (section, key): (&str, &str),
        given: Given,
        place: Place,
        mistakes: &mut Mistakes,
    ) {
        let Some(row) = self
            .rows
            .iter_mut()
            .find(|row| row.section == section && row.key.name == key)
        else {
            let (what, right) = self.schema.unknown(section, key);
            mistakes.push(place, what, right);
            return;
        };
        // A password or a directory name can end in a line break, so `checks::warnings` reports these instead.
        let given = match key {
            "password" | "data_dir" => given,
            _ => given.without_line_ending(),
        };
        if row.key.rule.show_given(&given).is_some() {
            row.given = Some(given);
            row.place = place;
            row.doubtful = false;
        } else {
            row.doubtful = true;
            let what = if key.ends_with("password") {
                format!("{section}.{key} is not a valid string")
            } else if !may_quote(key, &given) {
                format!(
                    "{section}.{key} has an invalid value (not shown, because it may contain credentials)"
                )
            } else {
                format!("{section}.{key} is {}", given.describe())
            };
            mistakes.push(place, what, row.key.rule.explain(&given));
        }
    }

    /// The value of a setting of the schema.
    pub(super) fn read<R: Rule>(&self, section: &str, key: &str, rule: &R) -> R::Out {
        self.row(section, key)
            .and_then(|row| row.given.as_ref())
            .and_then(|given| rule.read(given))
            .expect("default.toml has every setting, and only right values are laid")
    }
}
