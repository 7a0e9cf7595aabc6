//! Reads and replaces the `search_path` of a connection string.

use percent_encoding::{percent_decode_str, utf8_percent_encode};

use super::environment::resolve;
use super::login::ESCAPED;
use gcache_types::sql_names::quote_identifier;

/// Splits `options` as the server does, and returns its last `search_path` and its other arguments.
fn split_options(options: &str) -> (Option<String>, Vec<String>) {
    let (mut words, mut word, mut chars) = (Vec::new(), String::new(), options.chars());
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.extend(chars.next()),
            _ if c.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(c),
        }
    }
    words.push(word);
    let (mut path, mut others) = (None, Vec::<String>::new());
    for word in words.into_iter().filter(|it| !it.is_empty()) {
        let (name, value) = word.split_once('=').unwrap_or_default();
        let name = name
            .trim_start_matches("--")
            .trim_start_matches("-c")
            .replace('-', "_");
        if name.eq_ignore_ascii_case("search_path") {
            others.pop_if(|it| it == "-c");
            path = Some(value.to_owned());
        } else {
            others.push(word);
        }
    }
    (path, others)
}

/// The `search_path` that a valid connection string sets, in any notation.
pub fn search_path_in(text: &str) -> Option<String> {
    let address = resolve(text).ok()?;
    address
        .search_path
        .or_else(|| split_options(address.config.get_options()?).0)
}

/// The URL with these schemas as its `search_path`, or with none, in the notation that libpq accepts too.
pub fn with_search_path(url: &str, schemas: Option<&[String]>) -> String {
    let (location, query) = url.split_once('?').unwrap_or((url, ""));
    let (mut pairs, mut options) = (Vec::new(), Vec::new());
    for pair in query.split_terminator('&') {
        match pair.split_once('=') {
            Some(("options", value)) => {
                options = split_options(&percent_decode_str(value).decode_utf8_lossy()).1
            }
            Some(("schema" | "search_path" | "currentSchema", _)) => {}
            _ => pairs.push(pair.to_owned()),
        }
    }
    if let Some(schemas) = schemas {
        let names: Vec<_> = schemas.iter().map(|it| quote_identifier(it)).collect();
        options.push(format!("-csearch_path={}", names.join(",")));
    }
    let escape = |c: char| {
        (c == '\\' || c.is_ascii_whitespace())
            .then_some('\\')
            .into_iter()
            .chain([c])
    };
    let options: Vec<String> = options
        .iter()
        .map(|it| it.chars().flat_map(escape).collect())
        .collect();
    if !options.is_empty() {
        pairs.push(format!(
            "options={}",
            utf8_percent_encode(&options.join(" "), ESCAPED)
        ));
    }
    let separator = if pairs.is_empty() { "" } else { "?" };
    format!("{location}{separator}{}", pairs.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_replaces_any_other_and_keeps_the_remaining_options() {
        let schemas = ["a b\\&".to_owned(), "public".to_owned()];
        for (query, rest) in [
            ("?schema=old", ""),
            (
                "?options=--search-path%3Dold&sslmode=require",
                "?sslmode=require",
            ),
            (
                "?options=-c%20search_path%3Dold%20-cjit%3Doff",
                "?options=-cjit%3Doff",
            ),
        ] {
            let url = format!("postgres://u@h/d{query}");
            assert_eq!(search_path_in(&url).unwrap().trim_matches('"'), "old");
            let url = with_search_path(&url, Some(&schemas));
            assert_eq!(search_path_in(&url).unwrap(), r#""a b\&","public""#);
            assert_eq!(
                with_search_path(&url, None),
                format!("postgres://u@h/d{rest}")
            );
        }
    }
}
