//! Reads `functions.txt`, the list of built-in functions that gcache and its driver hooks share. Pure.

use gcache_types::sql_lexer::tokenize;

const LIST: &str = include_str!("functions.txt");

/// The headings and names, in order.
fn words() -> impl Iterator<Item = &'static str> {
    let lines = LIST.lines().filter(|it| !it.starts_with('#'));
    lines.flat_map(str::split_ascii_whitespace)
}

pub(crate) fn is_learnable(name: &str) -> bool {
    let mut names = words().skip(1).take_while(|it| !it.starts_with('['));
    names.any(|it| it == name)
}

/// The functions in `sql` that a hook does not know to be read-only, sorted and as spelled there.
pub fn unlisted(sql: &str) -> Vec<&str> {
    let tokens = tokenize(sql);
    let calls = tokens
        .windows(3)
        .filter(|it| it[2].is("(") && it[1].identifier().is_some());
    // These precede a list of columns.
    let mut names: Vec<_> = calls
        .filter(|it| !it[0].is_any(&["as", "recursive", "with"]))
        .filter(|it| it[0].is(".") || !words().any(|word| it[1].is(word)))
        .map(|it| it[1].text)
        .collect();
    names.sort_unstable();
    names.dedup();
    names
}
