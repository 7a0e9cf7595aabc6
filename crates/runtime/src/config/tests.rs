//! Tests for layer precedence, error reports, and consistency between the defaults and the schema.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use proptest::prelude::*;

use super::loader::layers::DEFAULTS;
use super::sections::{ClusterConfig, SCHEMA};
use super::*;

mod golden;
mod near_cache;
mod reference;

fn file(text: &str) -> Option<SourceFile<'_>> {
    Some(SourceFile {
        name: "gcache.toml",
        text,
    })
}

fn env(name: &str, value: &str) -> (OsString, OsString) {
    (name.into(), value.into())
}

fn set(text: &str) -> Layers<'static> {
    Layers {
        sets: vec![text.to_owned()],
        ..Layers::default()
    }
}

fn report(layers: &Layers<'_>) -> String {
    load_layers(layers).unwrap_err().to_string()
}

#[test]
fn the_defaults_are_valid() {
    let config = load_layers(&Layers::default()).unwrap().config;
    assert_eq!(config.process.id, ProcessId::FromHostname);
    assert_eq!(
        config.cluster,
        ClusterConfig {
            bootstrap_expect: 0,
            name: "gcache".to_owned(),
            data_dir: None,
            seeds: Vec::new(),
        }
    );
    assert_eq!(config.node.memory, CacheMemory::Literal(ByteSize::mib(256)));
    assert_eq!(config.origin.url, None);
    assert_eq!(config.frontend.idle_timeout, Duration::from_secs(75));
    assert_eq!(config.pipeline.ping_timeout, Duration::from_millis(300));
}

/// Returns the section, name and comment (joined into one line) of each key in default.toml.
fn documented() -> Vec<(String, String, String)> {
    let (mut section, mut comment, mut keys) = (String::new(), String::new(), Vec::new());
    for line in DEFAULTS.lines() {
        if let Some(text) = line.strip_prefix('#') {
            comment.push_str(text);
        } else if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
            comment.clear();
        } else if let Some((key, _)) = line.split_once(" = ") {
            keys.push((
                section.clone(),
                key.to_owned(),
                std::mem::take(&mut comment),
            ));
        } else {
            assert!(line.is_empty(), "{line}");
            comment.clear();
        }
    }
    keys
}

#[test]
fn the_defaults_and_the_schema_list_the_same_settings_in_the_same_order() {
    let schema: Vec<_> = SCHEMA
        .sections
        .iter()
        .flat_map(|section| section.keys.iter().map(|key| (section.name, key.name)))
        .collect();
    let documented = documented();
    let defaults: Vec<_> = documented
        .iter()
        .map(|(section, key, _)| (section.as_str(), key.as_str()))
        .collect();
    assert_eq!(defaults, schema);
}

#[test]
fn every_default_is_documented_with_its_valid_range() {
    let rules = SCHEMA.sections.iter().flat_map(|section| section.keys);
    for ((section, key, comment), schema_key) in documented().into_iter().zip(rules) {
        let suffix = format!(" Valid values: {}.", schema_key.rule.expects());
        assert!(
            comment.ends_with(&suffix),
            "the comment of {section}.{key} must end with{suffix} It is:{comment}"
        );
        assert!(
            comment.len() > suffix.len() + 15,
            "{section}.{key} needs a longer description:{comment}"
        );
    }
}

#[test]
fn a_higher_precedence_layer_wins() {
    let mut layers = Layers::default();
    let port = |layers: &Layers<'_>| load_layers(layers).unwrap().config.frontend.port;
    assert_eq!(port(&layers), 9999);
    layers.file = file("[frontend]\nport = 1");
    assert_eq!(port(&layers), 1);
    layers.environment = vec![env("GCACHE__FRONTEND__PORT", "2")];
    assert_eq!(port(&layers), 2);
    layers.sets = vec!["frontend.port=7".to_owned(), "frontend.port=3".to_owned()];
    assert_eq!(port(&layers), 3, "the last of several");
    layers.flags = vec![Flag {
        name: "--port",
        setting: "frontend.port",
        value: "4".to_owned(),
    }];
    assert_eq!(port(&layers), 4);
}

#[test]
fn unrelated_variables_are_ignored() {
    let environment = vec![
        env("GCACHE_SEED", "x"),
        env("gcache__node__memory", "x"),
        env("PATH", "x"),
    ];
    assert!(
        load_layers(&Layers {
            environment,
            ..Layers::default()
        })
        .is_ok()
    );
}

#[test]
fn words_need_no_quotes() {
    let config = |text: &str| load_layers(&set(text)).unwrap().config;
    assert_eq!(config("frontend.port=9_998").frontend.port, 9998);
    for (text, memory) in [
        ("64MiB", CacheMemory::Literal(ByteSize::mib(64))),
        ("2097152", CacheMemory::Literal(ByteSize::mib(2))),
        ("auto", CacheMemory::Auto { task: None }),
    ] {
        let config = config(&format!("node.memory={text}"));
        assert_eq!(config.node.memory, memory);
    }
    assert_eq!(
        config("origin.timeout=\"2s\"").origin.timeout,
        Duration::from_secs(2)
    );
    assert_eq!(
        config("origin.memory_hang_ratio=1")
            .origin
            .memory_hang_ratio,
        1.0
    );
    assert_eq!(
        config("process.zone=1").process.zone,
        ProcessZone::Literal("1".to_owned()),
        "text that looks like a number"
    );
    assert_eq!(
        config("cluster.data_dir=a=b").cluster.data_dir,
        Some(PathBuf::from("a=b"))
    );
    let memory = OriginUrl::Memory("rows.csv".into());
    assert_eq!(
        config("origin.url=memory:rows.csv").origin.url,
        Some(memory)
    );
}

#[test]
fn errors_of_all_layers_are_reported_at_once() {
    let layers = Layers {
        file: file("[node]\nmemroy = \"1GiB\"\ngrpc_port = 70000\n"),
        environment: vec![
            env("GCACHE__NODE__MEMORY", "64 parsecs"),
            env("GCACHE__NODES__MEMORY", "1GiB"),
            env("GCACHE__NODE__memory", "1GiB"),
            env("GCACHE__MEMORY", "1GiB"),
        ],
        sets: vec![
            "node.port=1".to_owned(),
            "whatever".to_owned(),
            "a\nb.c=1".to_owned(),
        ],
        flags: vec![Flag {
            name: "--port",
            setting: "frontend.port",
            value: "http".to_owned(),
        }],
    };
    let sections = "process, cluster, tls, node, raft, transfer, origin, changes, frontend, resp, pipeline, hot, \
                    near_cache, trace";
    let node = SCHEMA.section_named("node").unwrap().keys.iter();
    let node = node.map(|key| key.name).collect::<Vec<_>>().join(", ");
    let expected = format!(
        "10 configuration errors:\n  \
         gcache.toml:2:1: unknown setting \"node.memroy\"; expected one of {node}\n  \
         gcache.toml:3:13: node.grpc_port is 70000; expected an integer from 0 to 65535\n  \
         environment GCACHE__MEMORY: invalid variable name; expected GCACHE__SECTION__KEY\n  \
         environment GCACHE__NODES__MEMORY: unknown section \"nodes\"; expected one of {sections}\n  \
         environment GCACHE__NODE__MEMORY: node.memory is \"64 parsecs\"; \
         unknown unit \"parsecs\": use B, KiB, MiB, GiB or TiB (powers of 1024), \
         or kB, MB, GB or TB (powers of 1000)\n  \
         environment GCACHE__NODE__memory: the variable name contains lowercase letters; \
         expected GCACHE__NODE__MEMORY\n  \
         --set node.port: unknown setting \"node.port\"; expected one of {node}\n  \
         --set: invalid argument \"whatever\"; expected section.key=value\n  \
         --set \"a\\nb.c\": unknown section \"a\\nb\"; expected one of {sections}\n  \
         --port: frontend.port is \"http\"; expected an integer from 0 to 65535"
    );
    assert_eq!(report(&layers), expected);
}

#[test]
fn an_error_in_an_overridden_layer_is_still_reported() {
    let layers = Layers {
        file: file("[node]\nmemory = 5.0"),
        ..set("node.memory=64MiB")
    };
    assert!(
        report(&layers).contains("gcache.toml:2:10: node.memory is 5;"),
        "{}",
        report(&layers)
    );
}

#[test]
fn conflicting_settings_are_reported_where_one_was_changed() {
    for (text, expected) in [
        (
            "pipeline.ping_timeout=150ms",
            "--set pipeline.ping_timeout: ",
        ),
        (
            "pipeline.ping_interval=200ms",
            "--set pipeline.ping_interval: ",
        ),
        (
            "pipeline.reconnect_max=1ms",
            "--set pipeline.reconnect_max: ",
        ),
        (
            "node.max_waiters_per_key=65537",
            "--set node.max_waiters_per_key: ",
        ),
    ] {
        let report = report(&set(text));
        assert!(report.starts_with("1 configuration error:\n  "), "{report}");
        assert!(report.contains(expected), "{report}");
    }
    let sets = [
        "origin.memory_failure_ratio=0.6",
        "origin.memory_hang_ratio=0.6",
    ];
    let layers = Layers {
        sets: sets.map(str::to_owned).to_vec(),
        ..Layers::default()
    };
    assert!(report(&layers).contains("sum of at most 1.0"));
}

#[test]
fn an_invalid_setting_is_not_also_reported_as_a_conflict() {
    let sets = ["pipeline.ping_interval=200ms", "pipeline.ping_timeout=1"].map(str::to_owned);
    let report = report(&Layers {
        sets: sets.to_vec(),
        ..Layers::default()
    });
    assert!(report.starts_with("1 configuration error"), "{report}");
}

#[test]
fn the_printed_config_shows_sources_and_parses_back() {
    let layers = Layers {
        file: file("[node]\nmemory = \"1GiB\"\n[origin]\nurl = \"memory:a \\\"b\\\".csv\""),
        environment: vec![env("GCACHE__PROCESS__LOG", "debug")],
        flags: vec![Flag {
            name: "--port",
            setting: "frontend.port",
            value: "1".to_owned(),
        }],
        ..set("origin.timeout=90s")
    };
    let loaded = load_layers(&layers).unwrap();
    for line in [
        "memory = \"1GiB\"  # gcache.toml:2:10",
        "log = \"debug\"  # environment GCACHE__PROCESS__LOG",
        "timeout = \"90s\"  # --set origin.timeout",
        "port = 1  # --port",
        "retry_ratio = 0.2  # default",
    ] {
        assert!(
            loaded.printed.lines().any(|printed| printed == line),
            "{}",
            loaded.printed
        );
    }
    let reloaded = load_layers(&Layers {
        file: file(&loaded.printed),
        ..Layers::default()
    })
    .unwrap();
    assert_eq!(reloaded.config, loaded.config);
}

#[test]
fn no_output_contains_credentials() {
    let url = "postgres://user:secret@db/rows?sslpassword=secret";
    let loaded = load_layers(&set(&format!("origin.url={url}"))).unwrap();
    assert!(
        loaded
            .printed
            .contains("postgres://user:***@db/rows?sslpassword=***")
    );
    let Some(OriginUrl::Postgres(parsed)) = &loaded.config.origin.url else {
        panic!("not a postgres url");
    };
    assert_eq!(parsed.expose(), url);
    assert!(!format!("{loaded:?}").contains("secret"));

    let invalid = url.replace("postgres:", "mysql:");
    let layers = Layers {
        file: file("[origin]\nurl = mysql://user:secret@db\n\"postgres://user:secret@db\" = 1"),
        environment: vec![
            env("GCACHE__ORIGIN__URL", &invalid),
            env("GCACHE__NODE__MEMORY", url),
        ],
        sets: vec![
            format!("origin.url={invalid}"),
            url.to_owned(),
            format!("{url}.key=1"),
            format!("origin.{url}=1"),
        ],
        flags: vec![Flag {
            name: "--origin",
            setting: "origin.url",
            value: invalid.clone(),
        }],
    };
    let error = load_layers(&layers).unwrap_err();
    assert!(error.mistakes().len() >= 8, "{error}");
    assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
}

#[cfg(unix)]
#[test]
fn a_non_utf8_variable_is_an_error() {
    use std::os::unix::ffi::OsStringExt as _;
    let environment = vec![(
        "GCACHE__PROCESS__ZONE".into(),
        OsString::from_vec(vec![0xff]),
    )];
    let report = report(&Layers {
        environment,
        ..Layers::default()
    });
    assert!(
        report.contains("environment GCACHE__PROCESS__ZONE: the value is not UTF-8"),
        "{report}"
    );
}

#[test]
fn a_file_of_another_kind_is_refused_before_it_is_parsed() {
    let text = "x".repeat((1 << 18) + 1);
    let report = report(&Layers {
        file: file(&text),
        ..Layers::default()
    });
    assert!(
        report.contains("gcache.toml: the file is too large (262145 bytes); expected at most"),
        "{report}"
    );
}

/// Uses a quarter of the maximum file size. Formatting every error would take minutes even at this size.
#[test]
fn a_large_invalid_file_is_rejected_cheaply() {
    let large = |line: &str| line.repeat((1 << 16) / line.len());
    let one_line = format!("node = {{ {} }}", "a.b=1,".repeat(10_000));
    for text in [
        large("=\n"),
        large("[[[ "),
        large("[a.b]\n"),
        large("[[node]]\n"),
        one_line,
    ] {
        let source = SourceFile {
            name: "f",
            text: &text,
        };
        let layers = Layers {
            file: Some(source),
            ..Layers::default()
        };
        let error = load_layers(&layers).unwrap_err();
        assert!(
            error.to_string().len() < 1 << 16,
            "{}",
            error.mistakes().len()
        );
        assert!(parse_groups(source).is_err());
    }
    let distinct: String = (0..5_000).map(|n| format!("a{n}=1\n")).collect();
    assert!(
        load_layers(&Layers {
            file: file(&distinct),
            ..Layers::default()
        })
        .is_err()
    );
    let distinct = format!("[node]\n{distinct}");
    assert!(
        load_layers(&Layers {
            file: file(&distinct),
            ..Layers::default()
        })
        .is_err()
    );
}

#[test]
fn the_example_groups_file_is_valid() {
    let text = include_str!("../../../../config/groups.example.toml");
    let groups = parse_groups(SourceFile {
        name: "groups.example.toml",
        text,
    })
    .unwrap();
    let names: Vec<_> = groups.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["accounts", "orders", "profiles", "scores"]);
}

/// Generates text that resembles a configuration file.
fn nearly_toml() -> impl Strategy<Value = String> {
    let token = prop_oneof![
        Just("[node]\n".to_owned()),
        Just("[groups.a]\n".to_owned()),
        Just("[[members]]\n".to_owned()),
        Just("memory".to_owned()),
        Just("groups".to_owned()),
        Just("members".to_owned()),
        Just("ttl".to_owned()),
        Just(" = ".to_owned()),
        Just("\"1GiB\"\n".to_owned()),
        Just("postgres://u:p@h".to_owned()),
        "[\\[\\]{}=\",.#'\\\\]",
        "[0-9a-z]{1,4}",
        "\\PC{1,3}",
        Just("\n".to_owned()),
    ];
    proptest::collection::vec(token, 0..40).prop_map(|tokens| tokens.concat())
}

proptest! {
    #[test]
    fn no_input_panics(
        text in nearly_toml(),
        name in "GCACHE__[A-Z_a-z]{0,12}|GCACHE__NODE__MEMORY",
        word in "\\PC{0,20}",
        set in "[a-z.=]{0,20}|node\\.memory=\\PC{0,10}",
    ) {
        let source = SourceFile { name: "f", text: &text };
        let layers = Layers {
            file: Some(source),
            environment: vec![(name.into(), word.clone().into())],
            sets: vec![set],
            flags: vec![Flag { name: "--memory", setting: "node.memory", value: word }],
        };
        let _ = load_layers(&layers).map_err(|error| error.to_string());
        let _ = parse_groups(source).map_err(|error| error.to_string());
    }
}
