//! Schema types, and errors for unknown setting names. `sections` declares the schema itself.

use super::report::quote;
use super::suggest::suggest_name;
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

    /// Returns the problem and a suggestion for an unknown setting.
    pub(in crate::config) fn unknown(self, section: &str, key: &str) -> (String, String) {
        let Some(known) = self.section_named(section) else {
            let problem = format!("unknown section {}", quote(section));
            return (
                problem,
                suggest_name(section, self.sections.iter().map(|section| section.name)),
            );
        };
        let problem = format!("unknown setting {}", quote(&format!("{section}.{key}")));
        // A valid key in the wrong section is more likely than a typo, so other sections are searched first.
        let elsewhere = self.sections.iter().filter_map(|other| {
            // The section may be part of the name, as in the flag `--resp-port`.
            let unprefixed = key.strip_prefix(&format!("{}_", other.name));
            let mut names = other.keys.iter().map(|known| known.name);
            let name = names.find(|name| *name == key || Some(*name) == unprefixed)?;
            Some(format!("{}.{name}", other.name))
        });
        let elsewhere: Vec<_> = elsewhere.collect();
        let remedy = if elsewhere.is_empty() {
            suggest_name(key, known.keys.iter().map(|key| key.name))
        } else {
            format!("did you mean {}?", elsewhere.join(" or "))
        };
        (problem, remedy)
    }
}
