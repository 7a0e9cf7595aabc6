//! The fuzz targets. Each groups the properties of the parsers for one kind of input.
//!
//! The tests below check every property on a fixed sequence of inputs. `tests/fuzz/` runs the same properties under
//! libFuzzer.

#[cfg(test)]
mod checker_tests;
mod exposition;
mod learning;
mod settings;
mod state;

use gcache_core::changes;
use gcache_runtime::{http, security, trace};
use gcache_types::property::Property;

/// Each target's name and properties.
const TARGETS: [(&str, &[&[Property]]); 9] = [
    (
        "http",
        &[
            gcache_frontend::fuzz::PROPERTIES,
            http::fuzz::PROPERTIES,
            trace::fuzz::PROPERTIES,
            exposition::PROPERTIES,
            changes::fuzz::PROPERTIES,
        ],
    ),
    (
        "keys",
        &[
            gcache_postgres::fuzz::KEYS,
            gcache_sql::fuzz::PROPERTIES,
            learning::PROPERTIES,
        ],
    ),
    (
        "wire",
        &[
            gcache_rpc::fuzz::PROPERTIES,
            gcache_raft::transport::fuzz::PROPERTIES,
            security::fuzz::NAMES,
            gcache_loadgen::fuzz::PROPERTIES,
        ],
    ),
    (
        "state",
        &[
            state::PROPERTIES,
            gcache_raft::fuzz::PROPERTIES,
            gcache_raft::log::fuzz::PROPERTIES,
            gcache_raft::rocks::fuzz::PROPERTIES,
        ],
    ),
    ("url", &[gcache_postgres::fuzz::URL]),
    (
        "settings",
        &[
            settings::PROPERTIES,
            security::fuzz::BUNDLES,
            gcache_postgres::fuzz::CREDENTIALS,
            gcache_postgres::memory::rows::fuzz::PROPERTIES,
        ],
    ),
    ("pgoutput", &[changes::pgoutput::fuzz::PROPERTIES]),
    ("resp", &[gcache_frontend::resp_fuzz::PROPERTIES]),
    ("proxy", &[gcache_proxy::fuzz::PROPERTIES]),
];

/// A fuzz target. The first byte of an input selects one of its properties, which gets the other bytes.
pub(crate) struct Target(Vec<&'static Property>);

impl Target {
    /// The target with this name, if there is one.
    #[must_use]
    pub(crate) fn named(name: &str) -> Option<Self> {
        let (_, groups) = TARGETS
            .into_iter()
            .find(|(candidate, _)| *candidate == name)?;
        Some(Self(groups.iter().copied().flatten().collect()))
    }

    /// Checks one input.
    ///
    /// # Panics
    /// The selected property does not hold for it.
    pub(crate) fn check(&self, input: &[u8]) {
        if let Some((selector, input)) = input.split_first() {
            (self.0[usize::from(*selector) % self.0.len()].check)(input);
        }
    }

    /// Generates the initial corpus: inputs, each with the name of the property that it selects.
    #[must_use]
    pub(crate) fn seeds(&self) -> Vec<(&'static str, Vec<u8>)> {
        let mut corpus = Vec::new();
        for (selector, property) in (0..=u8::MAX).zip(&self.0) {
            let seeds = (property.seeds)().into_iter();
            corpus.extend(seeds.map(|seed| (property.name, [vec![selector], seed].concat())));
        }
        corpus
    }

    /// The tokens of all its properties, as a libFuzzer dictionary.
    #[must_use]
    pub(crate) fn dictionary(&self) -> String {
        let tokens = self
            .0
            .iter()
            .flat_map(|property| property.tokens.split(' '));
        let line = |token: &str| {
            let escaped: String = token.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
            format!("\"{escaped}\"\n")
        };
        tokens.filter(|token| !token.is_empty()).map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, mutations: usize) {
        for property in Target::named(name).unwrap().0 {
            seeded::check(property, mutations);
        }
    }

    #[test]
    fn http_properties_hold() {
        check("http", 1_000);
    }

    #[test]
    fn keys_properties_hold() {
        check("keys", 3_000);
    }

    #[test]
    fn wire_properties_hold() {
        check("wire", 1_000);
    }

    #[test]
    fn state_properties_hold() {
        check("state", 150);
    }

    #[test]
    fn url_properties_hold() {
        check("url", 2_000);
    }

    #[test]
    fn settings_properties_hold() {
        check("settings", 100);
    }

    #[test]
    fn pgoutput_properties_hold() {
        check("pgoutput", 2_000);
    }

    #[test]
    fn resp_properties_hold() {
        check("resp", 3_000);
    }

    #[test]
    fn proxy_properties_hold() {
        check("proxy", 3_000);
    }

    #[test]
    fn the_script_runs_every_target() {
        let names = TARGETS.map(|(name, _)| name).join(" ");
        assert!(include_str!("../../../tests/fuzz/run").contains(&format!("TARGETS=\"{names}\"")));
    }

    #[test]
    fn a_seed_selects_its_property_and_tokens_are_escaped() {
        const PROPERTIES: &[Property] = &[
            Property {
                name: "first",
                check: |input| assert_eq!(input, b"1"),
                seeds: || vec![b"1".to_vec()],
                tokens: "",
            },
            Property {
                name: "second",
                check: |input| assert_eq!(input, b"2"),
                seeds: || vec![b"2".to_vec()],
                tokens: "\" a\n",
            },
        ];
        let target = Target(PROPERTIES.iter().collect());
        assert_eq!(target.seeds().len(), 2);
        for (_, seed) in target.seeds() {
            target.check(&seed);
        }
        assert_eq!(target.dictionary(), "\"\\x22\"\n\"\\x61\\x0a\"\n");
    }
}
