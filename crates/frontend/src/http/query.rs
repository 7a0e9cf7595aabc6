//! Parses query strings. Pure.

/// Parses a query that is the boolean flag `flag_name`. A value is accepted, because some clients always send one. The
/// error contains the rejected query.
pub(super) fn flag(query: Option<&str>, flag_name: &str) -> Result<bool, String> {
    let Some(query) = query else {
        return Ok(false);
    };
    let (name, value) = query.split_once('=').unwrap_or((query, ""));
    match (name == flag_name, value) {
        (true, "" | "1" | "true") => Ok(true),
        (true, "0" | "false") => Ok(false),
        _ => Err(excerpt(query)),
    }
}

/// Which fields of a multi-get result carry a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// `value` and `value_json`: released clients read either one.
    Both,
    /// `value`, a string.
    Text,
    /// `value_json`, embedded.
    Json,
}

/// Parses the query of a multi-get. The error shows the rejected query.
pub(super) fn format(query: Option<&str>) -> Result<Format, String> {
    match query {
        None | Some("format=both") => Ok(Format::Both),
        Some("format=text") => Ok(Format::Text),
        Some("format=json") => Ok(Format::Json),
        Some(query) => Err(excerpt(query)),
    }
}

/// Checks that there is no query. The error contains the rejected query.
pub(super) fn none(query: Option<&str>) -> Result<(), String> {
    match query {
        None => Ok(()),
        Some(query) => Err(excerpt(query)),
    }
}

/// Truncates a query for an error message.
fn excerpt(query: &str) -> String {
    let start: String = query.chars().take(64).collect();
    format!("?{start}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_may_have_a_value_and_nothing_else_is_a_flag() {
        for (query, outcome) in [
            (None, Ok(false)),
            (Some("expire"), Ok(true)),
            (Some("expire="), Ok(true)),
            (Some("expire=1"), Ok(true)),
            (Some("expire=true"), Ok(true)),
            (Some("expire=0"), Ok(false)),
            (Some("expire=maybe"), Err("?expire=maybe".to_owned())),
            (Some(""), Err("?".to_owned())),
            (Some("q=1"), Err("?q=1".to_owned())),
            (Some("expire&q"), Err("?expire&q".to_owned())),
        ] {
            assert_eq!(flag(query, "expire"), outcome, "{query:?}");
        }
        assert_eq!(none(Some("")), Err("?".to_owned()));
        assert_eq!(none(None), Ok(()));
    }
}
