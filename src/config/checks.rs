//! Cross-setting validation: detects values that are valid individually but conflict with each other. Pure.

use super::Config;
use super::names::OriginUrl;
use super::pooler::Pooler;
use super::report::Mistakes;
use super::resp::PortChoice;
use super::sections::{Frontend, Origin, Resp, Tls};
use super::settings::Settings;
use super::tls::TlsMode;
use super::tokens::Access;
use super::value::show_duration;

/// Two conflicting settings.
struct Conflict {
    /// The setting whose location is reported, unless it still has its default.
    first: (&'static str, &'static str),
    second: (&'static str, &'static str),
    what: String,
    right: &'static str,
}

/// Reports every conflict, except those that involve a setting that already has an error.
pub(super) fn check(config: &Config, resp: &Resp, settings: &Settings, mistakes: &mut Mistakes) {
    for conflict in conflicts(config).into_iter().chain(of_resp(config, resp)) {
        let row = |(section, key)| {
            settings
                .row(section, key)
                .expect("conflicts name settings of the schema")
        };
        let (first, second) = (row(conflict.first), row(conflict.second));
        if first.doubtful || second.doubtful {
            continue;
        }
        let place = if first.place == super::Place::Default {
            &second.place
        } else {
            &first.place
        };
        mistakes.push(place.clone(), conflict.what, conflict.right.to_owned());
    }
}

/// Returns a warning for each value that is valid but probably kept a line break or a byte order mark from a file.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let Origin { url, password, .. } = &config.origin;
    let url = match url {
        Some(OriginUrl::Postgres(url)) => Some(url.expose()),
        _ => None,
    };
    let data_dir = config.cluster.data_dir.as_deref();
    let changes_url = config.changes().url.as_ref();
    let values = [
        ("cluster.data_dir", data_dir.and_then(|path| path.to_str())),
        ("origin.url", url),
        ("changes.url", changes_url.map(|url| url.expose())),
        ("origin.password", password.as_ref().map(|it| it.expose())),
    ];
    let warn = |(setting, value): (&str, Option<&str>)| {
        let stray = match value?.matches(['\n', '\r', '\u{feff}']).next()? {
            "\u{feff}" => "a byte order mark",
            _ => "a line break",
        };
        Some(format!(
            "{setting} contains {stray}, which is used as part of the value; remove it unless that is intended"
        ))
    };
    values.into_iter().filter_map(warn).collect()
}

fn conflicts(config: &Config) -> Vec<Conflict> {
    let Config {
        node,
        origin,
        pipeline,
        ..
    } = config;
    let mut found = of_origin(origin);
    found.extend(of_tls(&config.tls));
    found.extend(of_frontend(&config.frontend));
    if pipeline.ping_timeout < pipeline.ping_interval * 2 {
        found.push(Conflict {
            first: ("pipeline", "ping_timeout"),
            second: ("pipeline", "ping_interval"),
            what: format!(
                "pipeline.ping_timeout is \"{}\" and pipeline.ping_interval is \"{}\"",
                show_duration(pipeline.ping_timeout),
                show_duration(pipeline.ping_interval)
            ),
            right: "expected ping_timeout to be at least twice ping_interval, to tolerate one late ping",
        });
    }
    if pipeline.reconnect_max < pipeline.reconnect_min {
        found.push(Conflict {
            first: ("pipeline", "reconnect_max"),
            second: ("pipeline", "reconnect_min"),
            what: format!(
                "pipeline.reconnect_max is \"{}\" and pipeline.reconnect_min is \"{}\"",
                show_duration(pipeline.reconnect_max),
                show_duration(pipeline.reconnect_min)
            ),
            right: "expected reconnect_max to be at least reconnect_min",
        });
    }
    if node.max_waiters_per_group < node.max_waiters_per_key {
        found.push(Conflict {
            first: ("node", "max_waiters_per_group"),
            second: ("node", "max_waiters_per_key"),
            what: format!(
                "node.max_waiters_per_group is {} and node.max_waiters_per_key is {}",
                node.max_waiters_per_group, node.max_waiters_per_key
            ),
            right: "expected max_waiters_per_group to be at least max_waiters_per_key",
        });
    }
    found
}

fn of_frontend(frontend: &Frontend) -> Vec<Conflict> {
    let mut found = Vec::new();
    if frontend.tls_certificate.is_some() != frontend.tls_key.is_some() {
        found.push(Conflict {
            first: ("frontend", "tls_certificate"),
            second: ("frontend", "tls_key"),
            what: "only one of frontend.tls_certificate and frontend.tls_key is set".to_owned(),
            right: "expected both or neither",
        });
    }
    if matches!(frontend.access, Access::Delete | Access::All) && frontend.tokens.is_empty() {
        found.push(Conflict {
            first: ("frontend", "access"),
            second: ("frontend", "tokens"),
            what: "frontend.access requires a token, but frontend.tokens is empty".to_owned(),
            right: "expected at least one token, or frontend.access=open",
        });
    }
    found
}

/// A RESP port that another listener of the frontend uses on the same address.
fn of_resp(config: &Config, resp: &Resp) -> Option<Conflict> {
    let PortChoice::Number(port @ 1..) = resp.port else {
        return None;
    };
    let (section, key) = if port == config.frontend.port {
        ("frontend", "port")
    } else if port == config.process.admin_port && config.process.admin_host.is_none() {
        ("process", "admin_port")
    } else {
        return None;
    };
    Some(Conflict {
        first: ("resp", "port"),
        second: (section, key),
        what: format!("resp.port and {section}.{key} are both {port}"),
        right: "expected different ports",
    })
}

fn of_tls(tls: &Tls) -> Option<Conflict> {
    let files = [
        ("certificate", tls.certificate.is_some()),
        ("key", tls.key.is_some()),
        ("ca", tls.ca.is_some()),
    ];
    let given = files.iter().find(|(_, is_given)| *is_given);
    let lacking = files.iter().find(|(_, is_given)| !*is_given);
    match (given, lacking) {
        (Some((given, _)), _) if tls.bundle.is_some() => Some(Conflict {
            first: ("tls", given),
            second: ("tls", "bundle"),
            what: format!("tls.bundle and tls.{given} are both set"),
            right: "expected either tls.bundle, or tls.certificate, tls.key and tls.ca",
        }),
        (Some((given, _)), Some((lacking, _))) => Some(Conflict {
            first: ("tls", given),
            second: ("tls", lacking),
            what: format!("tls.{given} is set, but tls.{lacking} is not"),
            right: "expected all of tls.certificate, tls.key and tls.ca",
        }),
        (None, _)
            if tls.bundle.is_none() && matches!(tls.mode, TlsMode::Migrate | TlsMode::Required) =>
        {
            Some(Conflict {
                first: ("tls", "mode"),
                second: ("tls", "bundle"),
                what: format!(
                    "tls.mode is {:?}, but no certificate is configured",
                    tls.mode.word()
                ),
                right: "expected either tls.bundle, or tls.certificate, tls.key and tls.ca",
            })
        }
        _ => None,
    }
}

fn of_origin(origin: &Origin) -> Vec<Conflict> {
    let mut found = Vec::new();
    if origin.password.is_some() && origin.password_file.is_some() {
        found.push(Conflict {
            first: ("origin", "password_file"),
            second: ("origin", "password"),
            what: "origin.password and origin.password_file are both set".to_owned(),
            right: "expected only one of them",
        });
    }
    if origin.password_command.is_some()
        && (origin.password.is_some() || origin.password_file.is_some())
    {
        let other = match origin.password {
            Some(_) => "password",
            None => "password_file",
        };
        found.push(Conflict {
            first: ("origin", "password_command"),
            second: ("origin", other),
            what: format!("origin.password_command and origin.{other} are both set"),
            right: "expected only one of them",
        });
    }
    if !origin.replicas.is_empty() && origin.pooler != Pooler::None {
        found.push(Conflict {
            first: ("origin", "replicas"),
            second: ("origin", "pooler"),
            what: "origin.replicas is set and origin.pooler is \"transaction\"".to_owned(),
            right: "expected no pooler: tracking a replica's WAL position requires a direct connection",
        });
    }
    if origin.memory_failure_ratio + origin.memory_hang_ratio > 1.0 {
        found.push(Conflict {
            first: ("origin", "memory_failure_ratio"),
            second: ("origin", "memory_hang_ratio"),
            what: format!(
                "origin.memory_failure_ratio is {:?} and origin.memory_hang_ratio is {:?}",
                origin.memory_failure_ratio, origin.memory_hang_ratio
            ),
            right: "expected a sum of at most 1.0, since a call either fails or hangs",
        });
    }
    found
}
