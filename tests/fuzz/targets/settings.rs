//! Properties of the parsers for operator input: settings, groups, prices, load generator options and scenarios.

use std::fmt::{Debug, Display};
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use http::HeaderValue;

use super::state::set_group;
use gcache_core::topology::commands::Command;
use gcache_loadgen::experiments::action::Action;
use gcache_loadgen::experiments::scenario::spec::Scenario;
use gcache_loadgen::plan::{Arrivals, Distribution, Options, Plan};
use gcache_rpc::pipeline::Target;
use gcache_runtime::config::{
    ConfigError, Layers, Prices, Seed, SourceFile, TokenList, load_layers, parse_duration,
    parse_groups, read_seeds, show_duration,
};
use gcache_runtime::net::Caller;
use gcache_types::property::{Property, SECRET, assert_hides_secret, password, texts};

const TOML_TOKENS: &str =
    "[ ] [[ ]] { } = , . \" ' \"\"\" \\u0000 # \n true nan inf 1e99 0.5 ms s h KiB GiB auto";

pub(super) const PROPERTIES: &[Property] = &[
    Property {
        name: "config-file",
        check: config_file,
        seeds: config_files,
        tokens: TOML_TOKENS,
    },
    Property {
        name: "set",
        check: set,
        seeds: assignments,
        tokens: "= . , ; : \n name= env= file= sha256= scopes= groups= read delete postgres:// cloudmap:",
    },
    Property {
        name: "secrets",
        check: secrets,
        seeds: || texts(&["", "/$", "@$", " $", "\"$", "\n$", "?a=$&$", "#$", ":1/$"]),
        tokens: "$ @ : / ? & = # % \" ' \\ \t \n , [ ] :// password=",
    },
    Property {
        name: "token-file",
        check: token_file,
        seeds: || {
            texts(&[
                "\u{feff}$$\r\n$$ # $\n",
                "/* $$\n*/ literal: #$$\n",
                "$\n$ $ $\n//$$\n",
            ])
        },
        tokens: "$ # ; // -- /* */ <!-- --> REM literal: \n \r \t \u{feff} \u{a0} é =",
    },
    Property {
        name: "groups",
        check: groups,
        seeds: groups_files,
        tokens: "$1 query key_type value_columns copies max_age on_isolated admission memory_share ttl_jitter follow true \
                 columns keys reset ignore max_staleness on_behind consistency on_change",
    },
    Property {
        name: "prices",
        check: prices,
        seeds: || {
            vec![without_comments(include_str!("../../../grafana/prometheus/prices.yml")).into()]
        },
        tokens: "- : ? [ ] { } &a *a !!float --- \n vector( ) nan",
    },
    Property {
        name: "values",
        check: values,
        seeds: || {
            texts(&[
                "250ms",
                "30d",
                "a.b:1,[::1]:2",
                "cloudmap:a/b:3",
                "zipf:0.99",
                "hot:3",
                "even",
                "size 1 2",
                "roll",
            ])
        },
        tokens: ", : [ ] / cloudmap ms s m h d nodes frontends uniform poisson inf",
    },
    Property {
        name: "plan",
        check: plan,
        seeds: || {
            texts(&[
                "http://127.0.0.1:9999\nkey-{}",
                "https://[::1]/base/\n{}",
                "rediss://h:9379/0\n{}",
            ])
        },
        tokens: "{} : / @ ? [ ] \n",
    },
    Property {
        name: "scenario",
        check: scenario,
        seeds: || {
            let files = [
                include_str!("../../../crates/loadgen/src/experiments/scenarios/cost.toml"),
                include_str!("../../../crates/loadgen/src/experiments/scenarios/fault.toml"),
                include_str!("../../../crates/loadgen/src/experiments/scenarios/stampede.toml"),
            ];
            files.map(|file| without_comments(file).into_bytes()).into()
        },
        tokens: "[[phase]] [[wave]] [[stage]] [load] is_cold action",
    },
];

/// The maximum length of one configuration error message, regardless of the input's length.
const MAX_ERROR_BYTES: usize = 4_096;

fn without_comments(text: &str) -> String {
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    lines.map(|line| format!("{line}\n")).collect()
}

fn source(text: &str) -> SourceFile<'_> {
    SourceFile { name: "file", text }
}

fn file_layer(text: &str) -> Layers<'_> {
    Layers {
        file: Some(source(text)),
        ..Layers::default()
    }
}

/// The default value of every setting, by section.
fn defaults() -> toml::Table {
    let loaded = load_layers(&Layers::default()).expect("the defaults are valid");
    loaded
        .printed
        .parse()
        .expect("the printed configuration is TOML")
}

/// One file for each section, and files with arrays of tables.
fn config_files() -> Vec<Vec<u8>> {
    let mut files = texts(&[
        "[[frontend.tokens]]\nname = \"app\"\nenv = \"TOKEN\"\nscopes = [\"read\"]\ngroups = [\"scores\"]\n",
        "[origin]\nurl = \"postgres://a/db\"\n[[origin.replicas]]\nurl = \"postgres://b/db\"\nuser = \"reader\"\n",
    ]);
    let sections = defaults().into_iter();
    files
        .extend(sections.map(|section| toml::Table::from_iter([section]).to_string().into_bytes()));
    files
}

/// The arguments of `--set` for each section, one on each line, and for the settings that have a grammar.
fn assignments() -> Vec<Vec<u8>> {
    let mut seeds = texts(&[
        "frontend.tokens=name=app;env=TOKEN;scopes=read,delete name=job;file=/token;groups=scores",
        "origin.url=postgres://a/db\norigin.replicas=postgres://b/db postgres://c/db",
        "cluster.seeds=a:1,cloudmap:b/c\ncluster.name=shop",
    ]);
    for (section, keys) in defaults() {
        let lines = keys.as_table().into_iter().flatten().map(|(key, value)| {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            format!("{section}.{key}={value}\n")
        });
        seeds.push(lines.collect::<String>().into());
    }
    seeds
}

fn groups_files() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../../../config/dev-groups.toml"),
        include_str!("../../../config/groups.example.toml"),
        "[groups.orders]\nquery = 'SELECT id, v FROM orders WHERE id = ANY($1)'\nttl = '1m'\nmax_staleness = '2s'\n\
         follow = [{ table = 'orders', columns = ['id'] }, { table = 'a', columns = ['id'], keys = 'SELECT $1' }, \
         { table = 's.b', reset = true }, { table = 'c', ignore = true }]\n",
    ];
    files.map(|file| without_comments(file).into_bytes()).into()
}

fn config_file(input: &[u8]) {
    check_layers(&file_layer(&String::from_utf8_lossy(input)));
}

fn set(input: &[u8]) {
    check_layers(&Layers {
        sets: String::from_utf8_lossy(input)
            .lines()
            .map(str::to_owned)
            .collect(),
        ..Layers::default()
    });
}

/// An accepted configuration round-trips through printing, unless a credential is redacted.
fn check_layers(layers: &Layers<'_>) {
    let printed = match load_layers(layers) {
        Ok(loaded) => loaded.printed,
        Err(error) => return assert_is_short(&error),
    };
    let values = |text: &str| {
        text.parse::<toml::Table>()
            .expect("the printed configuration is TOML")
    };
    let expected = values(&printed);
    if !printed.contains("***") {
        let reloaded =
            load_layers(&file_layer(&printed)).expect("the printed configuration is valid");
        assert_eq!(values(&reloaded.printed), expected);
    }
}

fn assert_is_short(error: &ConfigError) {
    for problem in error.mistakes() {
        assert!(problem.to_string().len() <= MAX_ERROR_BYTES, "{problem}");
    }
}

/// Neither the printed configuration nor an error reveals any part of a password, escaped or not.
fn secrets(input: &[u8]) {
    let password = password(input);
    let url = format!("postgres://app:{password}@db/shop");
    let quoted = toml::Value::String(url.clone());
    let file = format!("[origin]\nurl = {quoted}\n[[origin.replicas]]\nurl = {quoted}\n");
    let sets = |sets: &[String]| Layers {
        sets: sets.to_vec(),
        ..Layers::default()
    };
    for layers in [
        file_layer(&file),
        sets(&[
            format!("origin.url={url}"),
            format!("origin.password={password}"),
        ]),
        sets(&[
            "origin.url=postgres://db/shop".into(),
            format!("origin.replicas={url}"),
        ]),
        sets(&[format!("node.memory={url}"), url.clone()]),
    ] {
        assert_hides_secret(&match load_layers(&layers) {
            Ok(loaded) => format!("{loaded:?}"),
            Err(error) => format!("{error} {error:?}"),
        });
    }
}

/// Tokens have the minimum length and are valid header values, comments yield none, and warnings leak no content.
fn token_file(input: &[u8]) {
    let text = String::from_utf8_lossy(input).replace('$', SECRET);
    for list in [
        TokenList::from_file(input),
        TokenList::from_file(text.as_bytes()),
        TokenList::from_variable(&text),
    ] {
        for token in &list.tokens {
            assert!(token.len() >= 16 && token == token.trim(), "{token:?}");
            assert!(
                HeaderValue::from_bytes(token.as_bytes()).is_ok(),
                "{token:?}"
            );
        }
        for warning in &list.warnings {
            assert_hides_secret(&format!("{warning} {warning:?}"));
        }
    }
    for marker in ["#", ";", "// ", "-- "] {
        let lines = text
            .split(['\n', '\r'])
            .map(|line| format!("{marker}{line}\n"));
        let tokens = TokenList::from_file(lines.collect::<String>().as_bytes()).tokens;
        assert!(tokens.is_empty(), "{marker} yields {tokens:?}");
    }
}

/// An accepted group round-trips through the Raft log encoding.
fn groups(input: &[u8]) {
    match parse_groups(source(&String::from_utf8_lossy(input))) {
        Ok(groups) => {
            for (_, definition) in groups {
                let command = set_group(0, definition);
                assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
        }
        Err(error) => assert_is_short(&error),
    }
}

/// Accepted prices are finite and not negative.
fn prices(input: &[u8]) {
    if let Ok(prices) = Prices::read(&String::from_utf8_lossy(input)) {
        let Prices {
            on_demand,
            spot,
            million_loads,
        } = prices;
        let all = [
            on_demand.core,
            on_demand.gib,
            spot.core,
            spot.gib,
            million_loads,
        ];
        assert!(all.iter().all(|price| price.is_finite() && *price >= 0.0));
    }
}

/// Parsed values round-trip through printing.
fn values(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Some(duration) = parse_duration(&text) {
        assert_eq!(parse_duration(&show_duration(duration)), Some(duration));
    }
    let caller = Caller::from(Ipv4Addr::LOCALHOST);
    let _ = Target::parse(&text, &caller);
    for seed in read_seeds(&text).unwrap_or_default() {
        let printed = seed.to_string();
        assert_eq!(read_seeds(&printed), Ok(vec![seed.clone()]));
        if let Seed::At(address) = seed {
            assert_eq!(
                Target::parse(&printed, &caller),
                Some(Target::at(address, &caller))
            );
        }
    }
    assert_round_trip::<Distribution>(&text);
    assert_round_trip::<Arrivals>(&text);
    assert_round_trip::<Action>(&text);
}

fn assert_round_trip<T: FromStr + Display + Debug + PartialEq>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse().ok(), Some(value));
    }
}

/// An accepted plan has a key format that can be used. The input is a URL and a key format, on two lines.
fn plan(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (url, key_format) = text.split_once('\n').unwrap_or((&text, ""));
    let plan = Plan::new(Options {
        urls: vec![url.to_owned()],
        group: "scores".into(),
        keys: 1,
        key_format: key_format.to_owned(),
        distribution: Distribution::Uniform,
        rate_per_second: None,
        arrivals: None,
        max_connections: None,
        connections: None,
        duration: Duration::from_secs(1),
        warmup: Duration::ZERO,
        timeout: Duration::from_secs(1),
        seed: 1,
        verifies: false,
    });
    if let Ok(plan) = plan {
        let (before, after) = plan.key_parts();
        assert_eq!(format!("{before}{{}}{after}"), key_format);
    }
}

/// An accepted scenario can be shortened.
fn scenario(input: &[u8]) {
    if let Ok(definition) = Scenario::read(&String::from_utf8_lossy(input)) {
        let _ = definition
            .quick()
            .without(&[Action::IsolateZone, Action::Roll])
            .first_group();
    }
}
