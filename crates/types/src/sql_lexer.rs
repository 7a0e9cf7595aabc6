//! Splits SQL into tokens, so that literals, quoted identifiers and comments are never mistaken for code. Pure.

/// The lexical class of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A keyword, an unquoted identifier or a number.
    Word,
    /// An identifier in double quotes.
    QuotedIdentifier,
    /// A string constant in any quoting style.
    Literal,
    /// `$1`
    Parameter,
    /// An operator or punctuation.
    Symbol,
}

/// A lexical unit, borrowed from the SQL text.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    /// Its lexical class.
    pub kind: Kind,
    /// As written, including any quotes.
    pub text: &'a str,
    /// The byte offset in the input.
    pub start: usize,
}

impl Token<'_> {
    /// Whether this is the given keyword or symbol, ignoring case.
    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    /// Whether [`Self::is`] holds for one of `texts`.
    pub fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    /// The byte offset just past the token.
    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }

    /// The name as the catalog stores it, if this token can be an identifier.
    pub fn identifier(&self) -> Option<String> {
        match self.kind {
            Kind::Word if !self.text.starts_with(|c: char| c.is_ascii_digit()) => {
                Some(self.text.to_ascii_lowercase())
            }
            Kind::QuotedIdentifier => {
                let name = self.text.strip_prefix('"')?.strip_suffix('"')?;
                Some(name.replace("\"\"", "\""))
            }
            _ => None,
        }
    }
}

/// Returns the tokens of `sql` without whitespace and comments. An unterminated quote or comment extends to the end.
pub fn tokenize(sql: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut start) = (Vec::new(), 0);
    while start < sql.len() {
        let (kind, length) = next(&sql[start..]);
        let text = &sql[start..start + length];
        tokens.extend(kind.map(|kind| Token { kind, text, start }));
        start += length;
    }
    tokens
}

/// The class and length of the first token of `rest`, which is not empty. Whitespace and comments have no class.
fn next(rest: &str) -> (Option<Kind>, usize) {
    let run = |is_part: fn(char) -> bool| rest.find(|c| !is_part(c)).unwrap_or(rest.len());
    match rest.as_bytes() {
        [b'-', b'-', ..] => (None, run(|c| c != '\n' && c != '\r')),
        [b'/', b'*', ..] => (None, block_comment(rest)),
        [b'\'', ..] => (Some(Kind::Literal), quoted(rest, false)),
        [b'e' | b'E', b'\'', ..] => (Some(Kind::Literal), 1 + quoted(&rest[1..], true)),
        [b'"', ..] => (Some(Kind::QuotedIdentifier), quoted(rest, false)),
        [b'$', b'0'..=b'9', ..] => {
            let digits = rest[1..].bytes().take_while(u8::is_ascii_digit).count();
            (Some(Kind::Parameter), 1 + digits)
        }
        [b'$', ..] => match dollar_quoted(rest) {
            Some(length) => (Some(Kind::Literal), length),
            None => (Some(Kind::Symbol), 1),
        },
        [b':', b':', ..] => (Some(Kind::Symbol), 2),
        [first, ..] if first.is_ascii_whitespace() => (None, 1),
        _ if rest.starts_with(is_word_char) => {
            (Some(Kind::Word), run(|c| is_word_char(c) || c == '$'))
        }
        _ if rest.starts_with(is_operator_char) => {
            let is_part = |offset: &usize| {
                let rest = &rest[*offset..];
                rest.starts_with(is_operator_char)
                    && !rest.starts_with("--")
                    && !rest.starts_with("/*")
            };
            (Some(Kind::Symbol), (0..).take_while(is_part).count())
        }
        _ => (Some(Kind::Symbol), 1),
    }
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii()
}

/// Whether PostgreSQL allows `c` in an operator's name.
pub fn is_operator_char(c: char) -> bool {
    "+-*/<>=~!@#%^&|`?".contains(c)
}

/// The length of the text that the first character of `rest` quotes. A doubled quote does not end it.
fn quoted(rest: &str, has_escapes: bool) -> usize {
    let bytes = rest.as_bytes();
    let mut offset = 1;
    while offset < bytes.len() {
        let is_quote = bytes[offset] == bytes[0];
        if is_quote && bytes.get(offset + 1) != Some(&bytes[0]) {
            return offset + 1;
        }
        offset += 1 + usize::from(is_quote || (has_escapes && bytes[offset] == b'\\'));
    }
    bytes.len()
}

/// The length of `$tag$...$tag$`, if `rest` starts with such a delimiter.
fn dollar_quoted(rest: &str) -> Option<usize> {
    let tag_end = 1 + rest[1..].find(|c| !is_word_char(c))?;
    if !rest[tag_end..].starts_with('$') {
        return None;
    }
    let (delimiter, body) = rest.split_at(tag_end + 1);
    let end = body.find(delimiter);
    Some(end.map_or(rest.len(), |end| end + 2 * delimiter.len()))
}

/// The length of a block comment, which may be nested.
fn block_comment(rest: &str) -> usize {
    let bytes = rest.as_bytes();
    let (mut offset, mut depth) = (2, 1_usize);
    while offset < bytes.len() && depth > 0 {
        match bytes[offset..] {
            [b'/', b'*', ..] => (offset, depth) = (offset + 2, depth + 1),
            [b'*', b'/', ..] => (offset, depth) = (offset + 2, depth - 1),
            _ => offset += 1,
        }
    }
    offset
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(sql: &str) -> Vec<&str> {
        tokenize(sql).iter().map(|token| token.text).collect()
    }

    #[test]
    fn quotes_and_comments_hide_their_contents() {
        let sql = r#"'a''$1' E'\'$1' "b""$1" $x$ $$ $1 $x$ a$1 /* /* $1 */ $1 */ $1::é[] -- $1"#;
        let expected = [
            "'a''$1'",
            r"E'\'$1'",
            r#""b""$1""#,
            "$x$ $$ $1 $x$",
            "a$1",
            "$1",
            "::",
            "é",
            "[",
            "]",
        ];
        assert_eq!(texts(sql), expected);
    }

    #[test]
    fn a_comment_ends_an_operator() {
        assert_eq!(texts("a<=--b\n~~*/*c*/d"), ["a", "<=", "~~*", "d"]);
    }

    #[test]
    fn unterminated_input_extends_to_the_end() {
        for sql in ["'a", "E'\\", "\"a", "$a$ b", "$"] {
            assert_eq!(texts(sql), [sql]);
        }
        assert!(texts("/* é").is_empty());
    }
}
