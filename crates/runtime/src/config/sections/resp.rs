//! The value of `resp.port`, and its rule. Pure.

use super::PORT;
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

/// Whether and where a frontend listens for the Redis protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortChoice {
    /// On in `gcache dev`, which selects the port, and off in `gcache frontend`.
    Auto,
    /// No listener.
    Off,
    /// This port, or any free one for 0.
    Number(u16),
}

/// A port number, `"off"` or `"auto"`.
pub(in crate::config) struct OptionalPort;

impl Rule for OptionalPort {
    type Out = PortChoice;

    fn read(&self, raw: &RawValue) -> Option<PortChoice> {
        if let Some(port) = PORT.read(raw) {
            return Some(PortChoice::Number(port));
        }
        match raw.text()? {
            "auto" => Some(PortChoice::Auto),
            // Deployment templates pass an empty variable for an option that is not set.
            "off" | "" => Some(PortChoice::Off),
            _ => None,
        }
    }

    fn expects(&self) -> String {
        format!("{}, \"off\" or \"auto\"", PORT.expects())
    }

    fn show(&self, value: &PortChoice) -> String {
        match value {
            PortChoice::Auto => "\"auto\"".to_owned(),
            PortChoice::Off => "\"off\"".to_owned(),
            PortChoice::Number(port) => port.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::{ConfigError, Layers, SourceFile, load_layers, sections::RespConfig};

    fn load_with(sets: &[&str]) -> Result<RespConfig, ConfigError> {
        let layers = Layers {
            sets: sets.iter().map(|set| (*set).into()).collect(),
            ..Layers::default()
        };
        load_layers(&layers).map(|loaded| loaded.config.resp)
    }

    #[test]
    fn the_defaults_open_no_port_and_limit_reads_to_a_second() {
        let expected = RespConfig {
            port: PortChoice::Auto,
            deadline: Duration::from_secs(1),
            max_connection_age: Duration::ZERO,
            distinct_errors: true,
        };
        assert_eq!(load_with(&[]).unwrap(), expected);
    }

    #[test]
    fn every_port_value_is_printed_in_a_form_that_reads_back() {
        for (value, expected) in [
            ("9379", PortChoice::Number(9379)),
            ("0", PortChoice::Number(0)),
            ("off", PortChoice::Off),
            ("", PortChoice::Off),
            ("auto", PortChoice::Auto),
        ] {
            let layers = Layers {
                environment: vec![("GCACHE__RESP__PORT".into(), value.into())],
                ..Layers::default()
            };
            let loaded = load_layers(&layers).unwrap();
            assert_eq!(loaded.config.resp.port, expected, "{value}");
            let printed = Layers {
                file: Some(SourceFile {
                    name: "printed.toml",
                    text: &loaded.printed,
                }),
                ..Layers::default()
            };
            assert_eq!(
                load_layers(&printed).unwrap().config.resp,
                loaded.config.resp,
                "{value}"
            );
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_the_remedy() {
        let range = "expected an integer from 0 to 65535, \"off\" or \"auto\"";
        for (set, expected) in [
            ("resp.port=65536", range),
            ("resp.port=-1", range),
            ("resp.port=true", range),
            ("resp.port=localhost:9379", range),
            ("resp.deadline=0s", "expected a duration from \"10ms\""),
            ("resp.prot=1", "unknown setting \"resp.prot\""),
            (
                "resp.port=9999",
                "resp.port and frontend.port are both 9999",
            ),
            (
                "resp.port=2112",
                "resp.port and process.admin_port are both 2112",
            ),
        ] {
            let error = load_with(&[set]).unwrap_err().to_string();
            assert!(error.contains(expected), "{set}: {error}");
        }
    }

    #[test]
    fn free_ports_and_ports_of_other_addresses_do_not_collide() {
        load_with(&["resp.port=0", "frontend.port=0", "process.admin_port=0"]).unwrap();
        load_with(&["resp.port=2112", "process.admin_host=127.0.0.2"]).unwrap();
    }
}
