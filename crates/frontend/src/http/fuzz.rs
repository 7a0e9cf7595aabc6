//! Properties of the parsers of a request's path, query, headers and body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, Request, header};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::json;

use super::path::{self, Path};
use super::{auth, caching, keys, query, respond};
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::property::{Property, texts};

/// Fuzz properties of HTTP request parsing.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "path",
        check: request_path,
        seeds: || {
            texts(&[
                "/v1/scores/Tom",
                "/v1/sc%6fres/a%2Fb/%00%ff",
                "/v1/scores",
                "/openapi.json",
            ])
        },
        tokens: "/v1/ / % %2F %25 %C3%A9 + ..",
    },
    Property {
        name: "query",
        check: request_query,
        seeds: || texts(&["expire", "expire=1", "expire=false", "format=json"]),
        tokens: "expire format = & true false both text json",
    },
    Property {
        name: "cache-control",
        check: cache_control,
        seeds: || {
            texts(&[
                "no-cache",
                "max-age=0\nOnly-If-Cached",
                "private=a,no-cache,b",
                "a=\"\\\nno-cache",
            ])
        },
        tokens: "no-cache only-if-cached , = \" \\ \n",
    },
    Property {
        name: "if-none-match",
        check: if_none_match,
        seeds: || texts(&["tag", "other\nW/tag", "a,*,b", "a\\\ntag"]),
        tokens: "tag W/ * , \\ \n",
    },
    Property {
        name: "authorization",
        check: authorization,
        seeds: || texts(&["Bearer mF_9.B5f-4.1JqM==", "bearer   a", "Basic YTpi"]),
        tokens: "Bearer = \t ,",
    },
    Property {
        name: "host",
        check: host,
        seeds: || texts(&["cache.internal", "127.0.0.1:9999", "[::1]:80"]),
        tokens: "@ / ? # , : [ ] \\ \t",
    },
    Property {
        name: "body",
        check: body,
        seeds: || {
            let keys = json!({"keys": ["Tom", 42, -1.0], "keys_base64": [STANDARD.encode([0, 1])]});
            let long = "x".repeat(2 * MAX_ERROR_BYTES);
            let bodies = [keys, json!({"keys": long}), json!({long: []})];
            bodies.map(|body| body.to_string().into_bytes()).into()
        },
        tokens: "\"keys\" \"keys_base64\" [ ] { } , : \" null 1e99 .0 \\u0000 \\ud800",
    },
];

/// The maximum length of an error message, regardless of the request's length.
const MAX_ERROR_BYTES: usize = 1_024;

/// Percent-decoding follows RFC 3986, 2.1, and every key can be encoded in a path.
fn request_path(input: &[u8]) {
    let is_key = |key: &[u8]| (1..=MAX_KEY_BYTES).contains(&key.len());
    let parsed = |text: &str| match path::parse(text) {
        Ok(Path::Key { key, .. }) => Some(key.to_vec()),
        _ => None,
    };
    let text = String::from_utf8_lossy(input);
    let encoded = text
        .strip_prefix("/v1/")
        .and_then(|rest| rest.split_once('/'));
    let expected = encoded.and_then(|(_, key)| {
        let is_escape = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2;
        let is_well_formed = key.split('%').skip(1).all(is_escape);
        let key: Vec<u8> = percent_decode_str(key).collect();
        (is_well_formed && is_key(&key)).then_some(key)
    });
    assert_eq!(parsed(&text), expected);

    let encoded_input = format!("/v1/scores/{}", percent_encode(input, NON_ALPHANUMERIC));
    assert_eq!(
        parsed(&encoded_input).as_deref(),
        is_key(input).then_some(input)
    );
}

/// Only the documented queries are accepted, and an error is short.
fn request_query(input: &[u8]) {
    let text = &*String::from_utf8_lossy(input);
    let expected = match text {
        "expire" | "expire=" | "expire=1" | "expire=true" => Some(true),
        "expire=0" | "expire=false" => Some(false),
        _ => None,
    };
    let (flag, format) = (query::flag(Some(text), "expire"), query::format(Some(text)));
    assert_eq!(flag.as_ref().ok(), expected.as_ref());
    assert_eq!(
        format.is_ok(),
        matches!(text, "format=both" | "format=text" | "format=json")
    );
    for error in [flag.err(), format.err()].into_iter().flatten() {
        assert!(error.len() <= MAX_ERROR_BYTES);
    }
}

/// The visible ASCII characters of each line.
fn lines(input: &[u8]) -> Vec<String> {
    let visible = |line: &[u8]| {
        line.iter()
            .filter(|byte| byte.is_ascii_graphic())
            .map(|byte| char::from(*byte))
            .collect()
    };
    input.split(|byte| *byte == b'\n').map(visible).collect()
}

/// Directives are parsed according to RFC 9111, 5.2. Each input line becomes a directive, with any argument quoted.
fn cache_control(input: &[u8]) {
    let read = |value: &[u8]| {
        let value = HeaderValue::from_bytes(value).ok()?;
        Some(caching::Directives::from_headers(&HeaderMap::from_iter([
            (header::CACHE_CONTROL, value),
        ])))
    };
    let _ = read(input);
    let directive = |line: &String| {
        let (name, argument) = line.split_once('=').unwrap_or((line, ""));
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "");
        if argument.is_empty() {
            return name;
        }
        format!(
            "x{name}=\"{}\"",
            argument.replace('\\', "\\\\").replace('"', "\\\"")
        )
    };
    let directives: Vec<String> = lines(input).iter().map(directive).collect();
    let has = |name: &str| {
        directives
            .iter()
            .any(|directive| directive.eq_ignore_ascii_case(name))
    };
    let parsed_directives = read(directives.join(" ,\t").as_bytes()).expect("a header value");
    assert_eq!(
        (parsed_directives.no_cache, parsed_directives.only_if_cached),
        (has("no-cache"), has("only-if-cached"))
    );
}

/// Entity tags are compared according to RFC 9110, 13.1.2. Each input line becomes an entity tag.
fn if_none_match(input: &[u8]) {
    const ETAG: &str = "\"tag\"";
    let _ = respond::matches(input, ETAG.as_bytes());
    let tag = |line: &String| {
        let line = line.replace('"', "");
        line.strip_prefix("W/")
            .map_or_else(|| format!("\"{line}\""), |opaque| format!("W/\"{opaque}\""))
    };
    let tags: Vec<String> = lines(input).iter().map(tag).collect();
    let expected = tags.iter().any(|tag| tag.ends_with(ETAG));
    assert_eq!(
        respond::matches(tags.join(", ").as_bytes(), ETAG.as_bytes()),
        expected
    );
}

/// The token is everything after the scheme (RFC 6750, 2.1), may contain any bytes, and is never empty.
fn authorization(input: &[u8]) {
    let expected = input
        .split_at_checked("bearer ".len())
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "))
        .map(|(_, token)| token.trim_ascii())
        .filter(|token| !token.is_empty());
    assert_eq!(auth::bearer(input), expected);
}

/// A single host with an optional port is accepted, and any value that could name a second host is rejected (RFC 9112,
/// 3.2).
fn host(input: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(input) else {
        return;
    };
    let is_accepted = |count: usize| {
        let (mut head, ()) = Request::new(()).into_parts();
        for _ in 0..count {
            head.headers.append(header::HOST, value.clone());
        }
        super::host::has_host(&head)
    };
    if input
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+;=:[]".contains(byte))
    {
        assert!(is_accepted(1));
    }
    if input
        .iter()
        .any(|byte| !byte.is_ascii() || b"/?#@,\\ \t".contains(byte))
    {
        assert!(!is_accepted(1));
    }
    assert!(!is_accepted(2));
}

/// Error messages are short, and every key can be encoded in a body.
fn body(input: &[u8]) {
    match keys::names(input) {
        Ok(names) => names.iter().for_each(|name| drop(name.key())),
        Err(error) => assert!(error.len() <= MAX_ERROR_BYTES, "{error}"),
    }
    let text = String::from_utf8_lossy(input);
    let encoded_input =
        json!({"keys": [text], "keys_base64": [STANDARD.encode(input)]}).to_string();
    let names = keys::names(encoded_input.as_bytes()).expect("a valid body");
    assert_eq!(names.len(), 2);
    for (name, key) in names.iter().zip([text.as_bytes(), input]) {
        assert_eq!(name.key().ok().as_deref(), Some(key));
    }
}
