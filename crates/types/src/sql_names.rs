//! Table and column names: their spelling in groups files, in the replicated state and in SQL. Pure.
//!
//! A name is case-sensitive whether or not it is quoted. Quotes are needed only for punctuation, and a quote within
//! them is doubled, as in SQL.

use std::fmt;

/// The longest identifier that PostgreSQL does not truncate.
pub const MAX_IDENTIFIER_BYTES: usize = 63;

/// Latin letters with diacritics, and their ASCII spelling.
const TRANSLITERATIONS: [(&str, &str); 17] = [
    ("àáâãäåāăą", "a"),
    ("æ", "ae"),
    ("çćč", "c"),
    ("ďđð", "d"),
    ("èéêëēėęě", "e"),
    ("ğ", "g"),
    ("ìíîïīı", "i"),
    ("łľ", "l"),
    ("ñńň", "n"),
    ("òóôõöøōő", "o"),
    ("œ", "oe"),
    ("ř", "r"),
    ("śşšș", "s"),
    ("ß", "ss"),
    ("ťţț", "t"),
    ("ùúûüūůű", "u"),
    ("źżž", "z"),
];

/// A table's unquoted name, as stored in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableName {
    /// If `None`, the schema is resolved through the role's `search_path`.
    pub schema: Option<String>,
    /// The name within the schema.
    pub name: String,
}

impl TableName {
    /// Parses `TABLE` or `SCHEMA.TABLE`, where each part may be quoted.
    pub fn parse(text: &str) -> Option<Self> {
        let (first, rest) = split_name(text)?;
        if rest.is_empty() {
            return Some(Self {
                schema: None,
                name: first,
            });
        }
        let (name, rest) = split_name(rest.strip_prefix('.')?)?;
        rest.is_empty().then_some(Self {
            schema: Some(first),
            name,
        })
    }

    /// Parses the `table` field of a table group. Text that does not parse is taken as a literal table name.
    pub fn parse_or_literal(table: &str) -> Self {
        Self::parse(table).unwrap_or_else(|| Self {
            schema: None,
            name: table.to_owned(),
        })
    }

    /// The name for a statement or for `to_regclass`, with every part quoted.
    pub fn sql(&self) -> String {
        self.join(quote_identifier)
    }

    fn join(&self, format_part: fn(&str) -> String) -> String {
        let parts = self.schema.iter().chain([&self.name]);
        parts
            .map(|part| format_part(part))
            .collect::<Vec<_>>()
            .join(".")
    }
}

/// The canonical spelling, which the replicated state stores.
impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.join(spelling))
    }
}

/// Whether `text` is `^[A-Za-z_][A-Za-z0-9_]{0,62}$`, the only names before command version 11.
pub fn is_identifier(text: &str) -> bool {
    text.len() <= MAX_IDENTIFIER_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether PostgreSQL accepts `name` as a quoted identifier without truncating it.
pub fn is_quotable(name: &str) -> bool {
    (1..=MAX_IDENTIFIER_BYTES).contains(&name.len()) && !name.contains('\0')
}

/// Quotes any name for use in SQL.
pub fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns `name` as written in a groups file: quoted, unless it is a plain ASCII identifier.
pub fn spelling(name: &str) -> String {
    if is_identifier(name) {
        name.to_owned()
    } else {
        quote_identifier(name)
    }
}

/// The schemas of a `search_path` as PostgreSQL reads them, each with whether it was quoted.
pub fn split_search_path(path: &str) -> impl Iterator<Item = (String, bool)> {
    let mut is_quoted = false;
    let entries = path.split(move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    entries.map(str::trim).map(|entry| {
        match entry.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
            Some(quoted) => (quoted.replace("\"\"", "\""), true),
            None => (entry.to_ascii_lowercase(), false),
        }
    })
}

/// Parses a column name. A dot needs no quotes, because it cannot be a separator here.
pub fn parse_column(text: &str) -> Option<String> {
    if text.starts_with('"') {
        let (name, rest) = split_name(text)?;
        return rest.is_empty().then_some(name);
    }
    is_bare(text).then(|| text.to_owned())
}

/// Splits off the first name of a dotted list.
fn split_name(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let (name, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
        return is_bare(name).then(|| (name.to_owned(), rest));
    };
    let mut name = String::new();
    loop {
        let (part, after) = rest.split_once('"')?;
        name.push_str(part);
        let Some(after) = after.strip_prefix('"') else {
            return is_quotable(&name).then_some((name, after));
        };
        name.push('"');
        rest = after;
    }
}

/// Whether a name is accepted without quotes. Other punctuation is rejected, because it usually indicates an expression
/// or a list.
fn is_bare(name: &str) -> bool {
    let is_allowed = |c: char| {
        c.is_ascii_alphanumeric() || "_$-. ".contains(c) || !(c.is_ascii() || c.is_control())
    };
    is_quotable(name) && name.trim() == name && name.chars().all(is_allowed)
}

/// Splits a name in snake case, in camel case or with spaces into lowercase ASCII words.
pub fn words(name: &str) -> Vec<String> {
    let chars: Vec<char> = name.chars().collect();
    let mut spaced = String::new();
    for (index, c) in chars.iter().enumerate() {
        let previous = chars[..index].last();
        // The last capital of "APIKey" starts a word, but that of "userIDs" does not.
        let precedes_word = chars[index + 1..]
            .iter()
            .take(2)
            .filter(|next| next.is_lowercase())
            .count()
            == 2;
        if c.is_uppercase()
            && previous.is_some_and(|previous| !previous.is_uppercase() || precedes_word)
        {
            spaced.push(' ');
        }
        for lower in c.to_lowercase() {
            match TRANSLITERATIONS
                .iter()
                .find(|(from, _)| from.contains(lower))
            {
                Some((_, ascii)) => spaced.push_str(ascii),
                None if lower.is_ascii_alphanumeric() => spaced.push(lower),
                None => spaced.push(' '),
            }
        }
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_name_has_one_stored_spelling() {
        for (text, stored, sql) in [
            ("Camel", "Camel", r#""Camel""#),
            (r#""Camel""#, "Camel", r#""Camel""#),
            (r#""App".user"#, "App.user", r#""App"."user""#),
            ("Order Items", r#""Order Items""#, r#""Order Items""#),
            ("größe.2024", r#""größe"."2024""#, r#""größe"."2024""#),
            (r#"s."a.b""#, r#"s."a.b""#, r#""s"."a.b""#),
            (r#""a"";--""#, r#""a"";--""#, r#""a"";--""#),
        ] {
            let name = TableName::parse(text).unwrap();
            assert_eq!((name.to_string(), name.sql()), (stored.into(), sql.into()));
            assert_eq!(TableName::parse(stored), Some(name));
        }
    }

    #[test]
    fn malformed_names_are_refused() {
        let long = "é".repeat(32);
        for text in [
            "", "\"\"", "\"a", "a\"", "\"a\"b", "a;--", "a, b", " a", "a\n", "\"a\0\"", &long,
        ] {
            assert_eq!(TableName::parse(text), None, "{text:?}");
            assert_eq!(parse_column(text), None, "{text:?}");
        }
        for text in ["a.b.c", ".a", "a.", "a. b"] {
            assert_eq!(TableName::parse(text), None, "{text:?}");
        }
        assert_eq!(parse_column("a.b").as_deref(), Some("a.b"));
        assert_eq!(parse_column("\"a\".\"b\""), None);
    }
}
