//! Splits a header that is a comma-separated list (RFC 9110, 5.6.1). Pure.

/// The syntax of the quoted parts of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quoted {
    /// Quoted strings, in which a backslash escapes the next byte (5.6.4).
    Strings,
    /// Entity tags, in which a backslash is an ordinary byte (8.8.3).
    EntityTags,
}

/// The members of `list`, without surrounding whitespace. A quoted comma is not a separator.
pub(super) fn members(list: &[u8], quoted: Quoted) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_separator = move |byte: &u8| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_quoted && quoted == Quoted::Strings,
            b'"' => is_quoted = !is_quoted,
            _ => return *byte == b',' && !is_quoted,
        }
        false
    };
    list.split(is_separator).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(list: &str, quoted: Quoted) -> Vec<&str> {
        let members = members(list.as_bytes(), quoted);
        members
            .map(|member| str::from_utf8(member).unwrap())
            .collect()
    }

    #[test]
    fn a_quoted_comma_is_not_a_separator() {
        assert_eq!(
            split(r#"a="b,no-cache,c" , d"#, Quoted::Strings),
            [r#"a="b,no-cache,c""#, "d"]
        );
        assert_eq!(
            split(r#""a,*,b",W/"c""#, Quoted::EntityTags),
            [r#""a,*,b""#, r#"W/"c""#]
        );
    }

    #[test]
    fn a_backslash_escapes_only_in_a_quoted_string() {
        assert_eq!(split(r#""a\",b",c"#, Quoted::Strings), [r#""a\",b""#, "c"]);
        assert_eq!(
            split(r#""a\","b""#, Quoted::EntityTags),
            [r#""a\""#, r#""b""#]
        );
    }
}
