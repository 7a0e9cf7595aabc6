//! The layers inside `src/frontend`: protocol adapters use the request core, and nothing else uses them.

use crate::layers::first_names;
use crate::source::{File, find_words};

const ROOT: &str = "src/frontend/";

const ADAPTERS: [&str; 2] = ["http", "resp"];

/// The files that start the adapters.
const WIRING: [&str; 2] = ["mod.rs", "ports.rs"];

/// The HTTP server and its message types. Status codes are allowed, because they classify problems in every protocol.
const HTTP_NAMES: [&str; 5] = [
    "crate::http",
    "hyper",
    "HeaderMap",
    "HeaderName",
    "HeaderValue",
];

/// Only the wiring imports an adapter, and the request core names no HTTP type.
pub(crate) fn the_request_core_is_protocol_neutral(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files {
        let Some(path) = file.path.strip_prefix(ROOT) else {
            continue;
        };
        if WIRING.contains(&path) {
            continue;
        }
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let depth = path.matches('/').count() + 1 - usize::from(path.ends_with("/mod.rs"));
        let code = file.production();
        for prefix in ["frontend::", &"super::".repeat(depth)] {
            for offset in find_words(&code, prefix) {
                let names = first_names(&code[offset + prefix.len()..]).into_iter();
                let forbidden = names.filter(|name| name != module && ADAPTERS.contains(&&**name));
                violations.extend(forbidden.map(|name| {
                    format!(
                        "{}: {module} imports the adapter {name}",
                        file.place(offset)
                    )
                }));
            }
        }
        if module == "request" {
            for name in HTTP_NAMES {
                let offsets = find_words(&code, name);
                violations.extend(
                    offsets.map(|at| format!("{}: the request core names {name}", file.place(at))),
                );
            }
        }
    }
    violations
}

#[test]
fn a_dependency_on_an_adapter_is_caught() {
    for (path, text, caught) in [
        ("request/key.rs", "use crate::frontend::http::path;", true),
        ("request/mod.rs", "use super::{resp::Server, route};", true),
        (
            "request/access/source.rs",
            "use super::super::super::http;",
            true,
        ),
        ("request/problem.rs", "use crate::http::Reply;", true),
        ("request/access.rs", "use http::{HeaderMap, header};", true),
        ("resp/errors.rs", "use super::super::http::Door;", true),
        (
            "http/service.rs",
            "fn f() { crate::frontend::resp::g(); }",
            true,
        ),
        ("route.rs", "use super::http::Door;", true),
        ("request/problem.rs", "use http::StatusCode;", false),
        ("resp/listener.rs", "use crate::http::Limits;", false),
        ("resp/keys.rs", "use crate::frontend::request::Core;", false),
        ("http/batch.rs", "use crate::frontend::http::json;", false),
        ("ports.rs", "use super::{http, resp};", false),
    ] {
        let files = [File::new(&format!("{ROOT}{path}"), text)];
        let violations = the_request_core_is_protocol_neutral(&files);
        assert_eq!(
            !violations.is_empty(),
            caught,
            "{path}: {text} {violations:?}"
        );
    }
}
