//! Which modules may import which: `main → cli → dev → roles → adapters → pure`.

mod tests;

use crate::source::{File, find_words, is_word};

/// The layers from the bottom up, with the modules of each.
const LAYERS: [(&str, &[&str]); 7] = [
    (
        "pure",
        &[
            "ids",
            "hash",
            "cache",
            "overload",
            "topology",
            "ownership",
            "changes",
            "near_cache",
            "statements",
            "membership",
            "config",
            "entry_key",
            "escape",
            "keys",
            "resp_reply",
            "sql_lexer",
            "sql_names",
            "token_proof",
            "version",
            "property",
        ],
    ),
    (
        "adapter",
        &[
            "rpc",
            "origin",
            "discovery",
            "aws",
            "identity",
            "raft",
            "admin",
            "client",
            "http",
            "metrics",
            "machine",
            "telemetry",
            "trace",
            "shutdown",
            "task",
            "clock",
            "file",
            "net",
            "security",
            "sock_diag",
        ],
    ),
    ("role", &["node", "frontend", "proxy", "loadgen"]),
    // They wire roles together, so that no role needs another.
    ("startup", &["startup"]),
    ("dev", &["dev"]),
    ("cli", &["cli"]),
    ("main", &["main"]),
    // It lists the properties of all layers, and nothing imports it.
    ("fuzz", &["fuzz"]),
];

/// Adapters that any adapter may use, each with the reason: it wraps one thing that all adapters do.
const FOUNDATIONS: [(&str, &str); 9] = [
    (
        "aws",
        "every AWS client finds its region and credentials the same way",
    ),
    ("file", "every input file is read with a size limit"),
    ("clock", "one monotonic origin per process"),
    (
        "security",
        "every connection between processes is encrypted alike",
    ),
    ("net", "every socket binds to the process's own address"),
    ("shutdown", "every task ends with the same token"),
    ("sock_diag", "only the kernel knows a socket's state"),
    ("task", "type-erased futures keep the build short"),
    ("metrics", "every component registers its own"),
];

/// Adapters that may import one other adapter, each with the reason.
const EXCEPTIONS: [(&str, &str, &str); 2] = [
    (
        "admin",
        "http",
        "the admin port has the limits of the frontend's HTTP server",
    ),
    (
        "identity",
        "client",
        "a task's metadata is read over HTTP, and one client is enough",
    ),
];

/// Pure modules that may import only those before them. The topology stores statements, and both use keys and names.
const PURE_ORDER: [&str; 4] = ["keys", "sql_names", "statements", "topology"];

/// Crates that only one module may name, so that replacing them touches nothing else.
const CONFINED: [(&str, &str); 8] = [
    ("openssl", "security"),
    ("aws_sdk_secretsmanager", "origin"),
    ("aws_sdk_servicediscovery", "discovery"),
    ("raft", "raft"),
    ("raft_proto", "raft"),
    ("rocksdb", "raft"),
    ("hashlru", "cache"),
    ("pg_query", "statements"),
];

/// Names that pure code may not contain: it gets files as text and time as an argument, and never starts
/// anything.
const IMPURE: [&str; 13] = [
    "std::env::",
    "std::fs::",
    "std::net::TcpStream",
    "std::net::TcpListener",
    "std::process::",
    "std::thread::",
    "std::time::Instant",
    "std::time::SystemTime",
    "tokio::fs",
    "tokio::net",
    "tokio::spawn",
    "tokio::task",
    "tokio::time",
];

/// The types that can send a lookup, each with the only node file that may name it, to start a transfer.
const LOOK_UPS: [(&str, &str); 2] = [
    ("Pipeline", ""),
    ("CacheClient", "src/node/moves/stream.rs"),
];

/// Modules import downwards only. They import neighbours only in the pure layer, or where the lists above
/// allow it.
pub(crate) fn imports_go_downwards(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files {
        let Some(from) = module(file) else {
            continue;
        };
        let Some(own) = layer(from) else {
            violations.push(format!(
                "{}: {from} is in no layer of tests/house/layers.rs",
                file.path
            ));
            continue;
        };
        for (offset, to) in imports(file) {
            let Some(other) = layer(&to) else {
                continue;
            };
            let neighbour = LAYERS[own].0 == "pure" && !precedes(&PURE_ORDER, from, &to)
                || LAYERS[own].0 == "adapter"
                    && (FOUNDATIONS.iter().any(|(name, _)| *name == to)
                        || EXCEPTIONS
                            .iter()
                            .any(|(a, b, _)| (*a, *b) == (from, to.as_str())));
            if other > own || other == own && from != to && !neighbour {
                violations.push(format!(
                    "{}: {from} ({}) imports {to} ({})",
                    file.place(offset),
                    LAYERS[own].0,
                    LAYERS[other].0
                ));
            }
        }
    }
    violations
}

/// Whether `order` lists both modules, and `first` before `second`.
fn precedes(order: &[&str], first: &str, second: &str) -> bool {
    let mut later = order.iter().skip_while(|name| **name != first).skip(1);
    later.any(|name| *name == second)
}

/// A confined crate is named only in its own module.
pub(crate) fn crates_stay_where_they_belong(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files {
        let Some(from) = module(file) else {
            continue;
        };
        for (name, home) in CONFINED.iter().filter(|(_, home)| *home != from) {
            let path = format!("{name}::");
            for offset in
                find_words(&file.code, &path).chain(find_words(&file.code, &format!("use {name};")))
            {
                let before = &file.code[..offset];
                let statement = &before[before.rfind(';').map_or(0, |end| end + 1)..];
                // `crate::raft::…`, also inside `use crate::{…}`, is our module and not the crate.
                let is_ours = before.ends_with("::")
                    || statement.contains("use crate::{")
                    || file.code.contains(&format!("use crate::{name};"));
                if !is_ours {
                    violations.push(format!(
                        "{}: the crate {name} stays in src/{home}",
                        file.place(offset)
                    ));
                }
            }
        }
    }
    violations
}

/// Pure code performs no I/O, reads no clock and spawns nothing. This covers the pure layer and every file whose header
/// declares it pure.
pub(crate) fn pure_code_is_pure(files: &[File]) -> Vec<String> {
    let in_pure_layer = |file: &File| module(file).is_some_and(|name| layer(name) == Some(0));
    let mut violations = Vec::new();
    for file in files
        .iter()
        .filter(|file| in_pure_layer(file) || says_it_is_pure(file))
    {
        let code = file.production();
        for name in IMPURE {
            violations.extend(
                find_words(&code, name)
                    .map(|at| format!("{}: pure code names {name}", file.place(at))),
            );
        }
    }
    violations
}

/// Whether a file's header calls it pure.
fn says_it_is_pure(file: &File) -> bool {
    let mut header = file.text.lines().take_while(|line| line.starts_with("//!"));
    header.any(|line| find_words(line, "Pure").next().is_some())
}

/// A node never forwards a lookup to another node, so requests cannot loop: it names no type that can send one. The
/// streams between the owners of moving partitions carry no lookups. Their requests are served from memory and cause no
/// further requests.
pub(crate) fn nodes_look_nothing_up_at_nodes(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| module(file) == Some("node")) {
        let code = file.production();
        let names = LOOK_UPS.iter().filter(|(_, home)| *home != file.path);
        violations.extend(names.flat_map(|(name, _)| {
            let places = find_words(&code, name);
            places.map(move |at| format!("{}: a node names {name}", file.place(at)))
        }));
    }
    violations
}

/// The top-level module that a file of `src` belongs to; none for `lib.rs`, which is above them all.
fn module(file: &File) -> Option<&str> {
    let path = file.path.strip_prefix("src/")?;
    let first = path.split('/').next()?;
    let name = first.strip_suffix(".rs").unwrap_or(first);
    (name != "lib").then_some(name)
}

/// The index of a module's layer, from the bottom.
fn layer(module: &str) -> Option<usize> {
    LAYERS
        .iter()
        .position(|(_, modules)| modules.contains(&module))
}

/// The top-level modules that a file names, each with its offset.
fn imports(file: &File) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    // The binary names the library as `gcache`, all other files as `crate`.
    let root = if file.path == "src/main.rs" {
        "gcache::"
    } else {
        "crate::"
    };
    for offset in find_words(&file.code, root) {
        let rest = &file.code[offset + root.len()..];
        found.extend(first_names(rest).into_iter().map(|name| (offset, name)));
    }
    // `super::` far enough up is the root as well.
    let depth = file
        .path
        .strip_prefix("src/")
        .map_or(0, |path| path.matches('/').count() + 1)
        - usize::from(file.path.ends_with("/mod.rs"));
    let up = "super::".repeat(depth);
    for offset in find_words(&file.code, &up) {
        let rest = file.code[offset + up.len()..].trim_start_matches("super::");
        found.extend(first_names(rest).into_iter().map(|name| (offset, name)));
    }
    found
}

/// The first name of each path in `a::b`, or in `{a::b, c::{d, e}}`.
pub(crate) fn first_names(rest: &str) -> Vec<String> {
    let Some(group) = rest.strip_prefix('{') else {
        let name: String = rest
            .chars()
            .take_while(|c| is_word(*c as u8) && c.is_ascii())
            .collect();
        return vec![name];
    };
    let (mut depth, mut names, mut name) = (0, Vec::new(), String::new());
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(std::mem::take(&mut name)),
            _ if depth == 0 => name.push(c),
            _ => {}
        }
    }
    names.push(name);
    names
        .iter()
        .map(|path| {
            path.split("::")
                .next()
                .unwrap_or_default()
                .trim()
                .to_owned()
        })
        .collect()
}
