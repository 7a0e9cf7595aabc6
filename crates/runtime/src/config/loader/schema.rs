//! Schema types, and errors for unknown setting names. `sections` declares the schema itself.

use super::report::expected_one_of;
use crate::config::redact::quote;
use crate::config::syntax::rule::AnyRule;

/// Every section, in the order of the declaration.
#[derive(Clone, Copy)]
pub(in crate::config) struct Schema {
    pub(in crate::config) sections: &'static [Section],
}

/// The declaration of a section.
pub(in crate::config) struct Section {
    /// The name in brackets.
    pub(in crate::config) name: &'static str,
    /// The section's settings, in declaration order.
    pub(in crate::config) keys: &'static [Key],
}

/// The declaration of a setting.
pub(in crate::config) struct Key {
    /// The name within its section.
    pub(in crate::config) name: &'static str,
    pub(in crate::config) rule: &'static dyn AnyRule,
}

impl Schema {
    /// The section called `name`.
    pub(in crate::config) fn section_named(self, name: &str) -> Option<&'static Section> {
        self.sections.iter().find(|section| section.name == name)
    }

    /// Returns the problem and the remedy for an unknown setting.
    pub(in crate::config) fn unknown(self, section: &str, key: &str) -> (String, String) {
        match self.section_named(section) {
            Some(known) => (
                format!("unknown setting {}", quote(&format!("{section}.{key}"))),
                expected_one_of(known.keys.iter().map(|key| key.name)),
            ),
            None => (
                format!("unknown section {}", quote(section)),
                expected_one_of(self.sections.iter().map(|section| section.name)),
            ),
        }
    }
}
