//! Rules for the names of metrics.

use std::collections::BTreeMap;

use crate::source::{File, Literal};

/// The prefix of every gcache metric.
const PREFIX: &str = "gcache_";

/// The components that have metrics. A component that is missing here is new to operators too: add it
/// together with its dashboard.
const COMPONENTS: [&str; 16] = [
    "admin",
    "cache",
    "changes",
    "discovery",
    "experiment",
    "fault",
    "frontend",
    "grpc",
    "node",
    "origin",
    "pipeline",
    "process",
    "proxy",
    "raft",
    "tls",
    "topology",
];

/// `gcache_<component>_<thing>_<unit>[_total]`. The thing may be left out if the unit already names it.
pub(crate) fn metrics_are_well_named(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for (file, literal) in metrics(files) {
        let name = literal.text.as_str();
        let core = name.strip_suffix("_total").unwrap_or(name);
        let parts: Vec<&str> = core.trim_start_matches(PREFIX).split('_').collect();
        let is_plain = |part: &&str| {
            !part.is_empty()
                && part
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        };
        let (first, last) = (parts[0], parts[parts.len() - 1]);
        let wrong = if parts.len() < 2 || !parts.iter().all(is_plain) {
            "is not gcache_<component>_<thing>_<unit>[_total]"
        } else if !COMPONENTS.contains(&first) {
            "names no component of tests/house/names.rs"
        } else if ["ms", "us", "ns", "kb", "mb", "kib", "mib"].contains(&last) {
            "does not use the base units seconds and bytes"
        } else if core != name && last == "info" {
            "is a total of something that does not add up"
        } else {
            continue;
        };
        violations.push(format!("{}: {name} {wrong}", file.place(literal.start)));
    }
    violations
}

/// Every listed component has a metric. An unused entry could let a misspelled name pass.
pub(crate) fn metrics_use_every_component(files: &[File]) -> Vec<String> {
    let is_unused = |component: &&str| {
        let opening = format!("{PREFIX}{component}_");
        !metrics(files).any(|(_, literal)| literal.text.starts_with(&opening))
    };
    COMPONENTS
        .iter()
        .copied()
        .filter(is_unused)
        .map(|component| format!("tests/house/names.rs allows {component:?}, which no metric has"))
        .collect()
}

/// Where metrics are declared.
const CATALOGUE: &str = "crates/runtime/src/metrics/catalogue/";

/// The code that reads other processes' metrics, by their names in the Prometheus text format.
const READERS: [&str; 5] = [
    "src/cli/demo/",
    "src/cli/doctor/",
    "src/cli/top/",
    "src/cli/loadgen/experiment/",
    "src/cli/sizing/",
];

fn is_reader(file: &File) -> bool {
    READERS.iter().any(|folder| file.path.starts_with(folder))
}

/// Every metric that is read is declared in the catalogue.
pub(crate) fn read_metrics_are_declared(files: &[File]) -> Vec<String> {
    let is_name = |literal: &&Literal| literal.text.starts_with(PREFIX);
    let named = |file: &'_ File| {
        file.literals
            .iter()
            .filter(is_name)
            .map(|it| it.text.clone())
            .collect::<Vec<_>>()
    };
    let in_folder = |folder: &'static str| {
        files
            .iter()
            .filter(move |file| file.path.starts_with(folder))
    };
    let declared: Vec<String> = in_folder(CATALOGUE).flat_map(named).collect();
    let read = READERS
        .into_iter()
        .flat_map(in_folder)
        .flat_map(named)
        .filter(|name| !name.contains(['{', ' ']));
    let whole = |name: &String| {
        let parts = ["_bucket", "_sum", "_count"].iter();
        let whole = parts.filter_map(|part| name.strip_suffix(part)).next();
        declared.contains(name) || whole.is_some_and(|it| declared.iter().any(|name| name == it))
    };
    let unknown = read.filter(|name| !whole(name));
    unknown
        .map(|name| format!("{name} is read, and is not in the catalogue"))
        .collect()
}

/// A metric is declared in the catalogue, and recorded in exactly one place.
pub(crate) fn metrics_are_counted_once(files: &[File]) -> Vec<String> {
    let mut places: BTreeMap<&str, (usize, Vec<String>)> = BTreeMap::new();
    for (file, literal) in metrics(files) {
        let (declared, counted) = places.entry(&literal.text).or_default();
        if file.path.starts_with(CATALOGUE) {
            *declared += 1
        } else {
            counted.push(file.place(literal.start))
        }
    }
    let wrong = places.iter().filter_map(|(name, (declared, counted))| {
        let why = match (declared, &counted[..]) {
            (0, _) => "is not in the catalogue".to_owned(),
            (1, [_]) => return None,
            (1, []) => "is in the catalogue and counted nowhere".to_owned(),
            (1, many) => format!("stands at {}", many.join(" and ")),
            (..) => "is in the catalogue more than once".to_owned(),
        };
        Some(format!("{name} {why}"))
    });
    wrong.collect()
}

/// The strings of production code that are metric names.
fn metrics(files: &[File]) -> impl Iterator<Item = (&File, &Literal)> {
    let counting = files.iter().filter(|file| !is_reader(file));
    counting.flat_map(|file| {
        let named = |literal: &&Literal| {
            literal.text.starts_with(PREFIX) && file.is_production(literal.start)
        };
        file.literals
            .iter()
            .filter(named)
            .map(move |literal| (file, literal))
    })
}

#[test]
fn a_badly_named_metric_is_caught() {
    for (name, caught) in [
        ("gcache_cache_fills_total", false),
        ("gcache_cache_memory_bytes", false),
        ("gcache_origin_load_seconds", false),
        ("gcache_cache_fills", false),
        ("gcache_fills_total", true),
        ("gcache_cach_fills_total", true),
        ("gcache_cache_load_ms", true),
        ("gcache_cache_info_total", true),
        ("gcache_cache_Fills_total", true),
        ("gcache_cache__fills", true),
        ("gcache_", true),
    ] {
        let file = File::new("src/cache/x.rs", &format!("const A: &str = \"{name}\";"));
        assert_eq!(
            !metrics_are_well_named(&[file]).is_empty(),
            caught,
            "{name}"
        );
    }
    let test = "#[cfg(test)]\nmod tests { const A: &str = \"gcache_x\"; }";
    assert!(metrics_are_well_named(&[File::new("src/x.rs", test)]).is_empty());
}

#[test]
fn a_component_without_metrics_is_caught() {
    let file = File::new("src/x.rs", "const A: &str = \"gcache_cache_fills_total\";");
    let caught = metrics_use_every_component(&[file]);
    assert_eq!(caught.len(), COMPONENTS.len() - 1);
    assert!(
        !caught.iter().any(|text| text.contains("cache")),
        "{caught:?}"
    );
}

#[test]
fn a_metric_that_is_not_counted_once_is_caught() {
    let file = |path| File::new(path, "const A: &str = \"gcache_cache_fills_total\";");
    let (declared, a, b) = (
        || file("crates/runtime/src/metrics/catalogue/a.rs"),
        || file("src/a.rs"),
        || file("src/b.rs"),
    );
    assert!(metrics_are_counted_once(&[declared(), a()]).is_empty());
    for (files, words) in [
        (vec![a()], "is not in the catalogue"),
        (vec![declared()], "counted nowhere"),
        (vec![declared(), a(), b()], "stands at src/a.rs"),
        (vec![declared(), declared(), a()], "more than once"),
    ] {
        let caught = metrics_are_counted_once(&files);
        assert!(caught[0].contains(words), "{caught:?}");
    }
}

#[test]
fn a_metric_that_is_read_and_not_declared_is_caught() {
    let declared = || {
        File::new(
            "crates/runtime/src/metrics/catalogue/a.rs",
            "const A: &str = \"gcache_cache_load_seconds\";",
        )
    };
    for (name, caught) in [
        ("gcache_cache_load_seconds_count", false),
        ("gcache_cache_load_seconds", false),
        ("gcache_cache_loads_seconds", true),
    ] {
        let read = File::new("src/cli/top/a.rs", &format!("const A: &str = \"{name}\";"));
        let found = read_metrics_are_declared(&[declared(), read]);
        assert_eq!(!found.is_empty(), caught, "{found:?}");
    }
}
