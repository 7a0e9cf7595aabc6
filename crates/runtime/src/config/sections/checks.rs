//! Cross-setting validation: detects values that are valid individually but conflict with each other. Pure.

use super::names::OriginUrl;
use super::pooler::Pooler;
use super::resp::PortChoice;
use super::tls::TlsMode;
use super::tokens::Access;
use super::{FrontendConfig, OriginConfig, TlsConfig};
use crate::config::RuntimeConfig;
use crate::config::loader::report::ErrorList;
use crate::config::loader::settings::Settings;
use crate::config::syntax::value::show_duration;

/// Two conflicting settings.
struct Conflict {
    /// The setting whose location is reported, unless it still has its default.
    first: (&'static str, &'static str),
    second: (&'static str, &'static str),
    problem: String,
    remedy: &'static str,
}

/// Reports every conflict, except those that involve a setting that already has an error.
pub(in crate::config) fn check(
    config: &RuntimeConfig,
    settings: &Settings,
    errors: &mut ErrorList,
) {
    for conflict in conflicts(config).into_iter().chain(resp_conflict(config)) {
        let row = |(section, key)| {
            settings
                .row(section, key)
                .expect("conflicts refer only to settings in the schema")
        };
        let (first, second) = (row(conflict.first), row(conflict.second));
        if first.has_error || second.has_error {
            continue;
        }
        let location = if first.location == crate::config::Location::Default {
            &second.location
        } else {
            &first.location
        };
        errors.push(location.clone(), conflict.problem, conflict.remedy);
    }
}

/// Returns a warning for each valid value that contains a line break or a byte order mark, probably copied from a file.
pub fn warnings(config: &RuntimeConfig) -> Vec<String> {
    let OriginConfig { url, password, .. } = &config.origin;
    let url = match url {
        Some(OriginUrl::Postgres(url)) => Some(url.expose()),
        _ => None,
    };
    let data_dir = config.cluster.data_dir.as_deref();
    let changes_url = config.changes.url.as_ref();
    let values = [
        ("cluster.data_dir", data_dir.and_then(|path| path.to_str())),
        ("origin.url", url),
        ("changes.url", changes_url.map(|url| url.expose())),
        (
            "origin.password",
            password.as_ref().map(|secret| secret.expose()),
        ),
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

fn conflicts(config: &RuntimeConfig) -> Vec<Conflict> {
    let RuntimeConfig {
        node,
        origin,
        pipeline,
        ..
    } = config;
    let mut conflicts = origin_conflicts(origin);
    conflicts.extend(tls_conflict(&config.tls));
    conflicts.extend(frontend_conflicts(&config.frontend));
    if pipeline.ping_timeout < pipeline.ping_interval * 2 {
        conflicts.push(Conflict {
            first: ("pipeline", "ping_timeout"),
            second: ("pipeline", "ping_interval"),
            problem: format!(
                "pipeline.ping_timeout is \"{}\" and pipeline.ping_interval is \"{}\"",
                show_duration(pipeline.ping_timeout),
                show_duration(pipeline.ping_interval)
            ),
            remedy: "expected ping_timeout to be at least twice ping_interval, to tolerate one late ping",
        });
    }
    if pipeline.reconnect_max < pipeline.reconnect_min {
        conflicts.push(Conflict {
            first: ("pipeline", "reconnect_max"),
            second: ("pipeline", "reconnect_min"),
            problem: format!(
                "pipeline.reconnect_max is \"{}\" and pipeline.reconnect_min is \"{}\"",
                show_duration(pipeline.reconnect_max),
                show_duration(pipeline.reconnect_min)
            ),
            remedy: "expected reconnect_max to be at least reconnect_min",
        });
    }
    if node.max_waiters_per_group < node.max_waiters_per_key {
        conflicts.push(Conflict {
            first: ("node", "max_waiters_per_group"),
            second: ("node", "max_waiters_per_key"),
            problem: format!(
                "node.max_waiters_per_group is {} and node.max_waiters_per_key is {}",
                node.max_waiters_per_group, node.max_waiters_per_key
            ),
            remedy: "expected max_waiters_per_group to be at least max_waiters_per_key",
        });
    }
    conflicts
}

fn frontend_conflicts(frontend: &FrontendConfig) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    if frontend.tls_certificate.is_some() != frontend.tls_key.is_some() {
        conflicts.push(Conflict {
            first: ("frontend", "tls_certificate"),
            second: ("frontend", "tls_key"),
            problem: "only one of frontend.tls_certificate and frontend.tls_key is set".to_owned(),
            remedy: "expected both or neither",
        });
    }
    if matches!(frontend.access, Access::Delete | Access::All) && frontend.tokens.0.is_empty() {
        conflicts.push(Conflict {
            first: ("frontend", "access"),
            second: ("frontend", "tokens"),
            problem: "frontend.access requires a token, but frontend.tokens is empty".to_owned(),
            remedy: "expected at least one token, or frontend.access=open",
        });
    }
    conflicts
}

/// Returns a conflict if another listener of the frontend uses the RESP port on the same address.
fn resp_conflict(config: &RuntimeConfig) -> Option<Conflict> {
    let PortChoice::Number(port @ 1..) = config.resp.port else {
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
        problem: format!("resp.port and {section}.{key} are both {port}"),
        remedy: "expected different ports",
    })
}

fn tls_conflict(tls: &TlsConfig) -> Option<Conflict> {
    let files = [
        ("certificate", tls.certificate.is_some()),
        ("key", tls.key.is_some()),
        ("ca", tls.ca.is_some()),
    ];
    let present = files.iter().find(|(_, is_set)| *is_set);
    let missing = files.iter().find(|(_, is_set)| !*is_set);
    match (present, missing) {
        (Some((present, _)), _) if tls.bundle.is_some() => Some(Conflict {
            first: ("tls", present),
            second: ("tls", "bundle"),
            problem: format!("tls.bundle and tls.{present} are both set"),
            remedy: "expected either tls.bundle, or tls.certificate, tls.key and tls.ca",
        }),
        (Some((present, _)), Some((missing, _))) => Some(Conflict {
            first: ("tls", present),
            second: ("tls", missing),
            problem: format!("tls.{present} is set, but tls.{missing} is not"),
            remedy: "expected all of tls.certificate, tls.key and tls.ca",
        }),
        (None, _)
            if tls.bundle.is_none() && matches!(tls.mode, TlsMode::Migrate | TlsMode::Required) =>
        {
            Some(Conflict {
                first: ("tls", "mode"),
                second: ("tls", "bundle"),
                problem: format!(
                    "tls.mode is {:?}, but no certificate is configured",
                    tls.mode.word()
                ),
                remedy: "expected either tls.bundle, or tls.certificate, tls.key and tls.ca",
            })
        }
        _ => None,
    }
}

fn origin_conflicts(origin: &OriginConfig) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    if origin.password.is_some() && origin.password_file.is_some() {
        conflicts.push(Conflict {
            first: ("origin", "password_file"),
            second: ("origin", "password"),
            problem: "origin.password and origin.password_file are both set".to_owned(),
            remedy: "expected only one of them",
        });
    }
    if origin.password_command.is_some()
        && (origin.password.is_some() || origin.password_file.is_some())
    {
        let other = match origin.password {
            Some(_) => "password",
            None => "password_file",
        };
        conflicts.push(Conflict {
            first: ("origin", "password_command"),
            second: ("origin", other),
            problem: format!("origin.password_command and origin.{other} are both set"),
            remedy: "expected only one of them",
        });
    }
    if !origin.replicas.is_empty() && origin.pooler != Pooler::None {
        conflicts.push(Conflict {
            first: ("origin", "replicas"),
            second: ("origin", "pooler"),
            problem: "origin.replicas is set and origin.pooler is \"transaction\"".to_owned(),
            remedy: "expected no pooler: tracking a replica's WAL position requires a direct connection",
        });
    }
    if origin.memory_failure_ratio + origin.memory_hang_ratio > 1.0 {
        conflicts.push(Conflict {
            first: ("origin", "memory_failure_ratio"),
            second: ("origin", "memory_hang_ratio"),
            problem: format!(
                "origin.memory_failure_ratio is {:?} and origin.memory_hang_ratio is {:?}",
                origin.memory_failure_ratio, origin.memory_hang_ratio
            ),
            remedy: "expected a sum of at most 1.0, since a call either fails or hangs",
        });
    }
    conflicts
}
