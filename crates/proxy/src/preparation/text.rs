//! Separates a read's text into its literals and the skeleton around them, without comments. Pure.

use std::fmt::Write;

use super::reason::Reason;
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::MAX_IDENTIFIER_BYTES;

/// A longer text is relayed without a look. This also bounds the time of its analysis.
const MAX_BYTES: usize = 32 << 10;

/// A set of literals, by their index.
pub(super) type Mask = u128;

/// Stands for a literal in a skeleton, before the letter of its class. SQL cannot contain it.
const MARK: char = '\0';

/// The input of a date or time evaluates these words when the statement is parsed.
const CLOCK_WORDS: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Texts with equal skeletons have the same syntax tree, and their numbers have the same types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Class {
    Int4 = b'4',
    Int8 = b'8',
    /// A string in plain quotes.
    String = b's',
    /// A string with a prefix or in dollar quotes, which never becomes a parameter.
    OtherString = b'o',
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Literal<'a> {
    pub(super) class: Class,
    /// As written.
    pub(crate) text: &'a str,
}

impl Literal<'_> {
    fn is_string(&self) -> bool {
        matches!(self.class, Class::String | Class::OtherString)
    }

    /// The declared type of its parameter. Like a string, a string's parameter has none.
    pub(super) fn type_oid(&self) -> u32 {
        match self.class {
            Class::Int4 => 23,
            Class::Int8 => 20,
            Class::String | Class::OtherString => 0,
        }
    }

    /// Appends its value as an argument.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        if self.class != Class::String {
            return out.extend_from_slice(self.text.as_bytes());
        }
        for (index, part) in self.text[1..self.text.len() - 1].split("''").enumerate() {
            out.extend_from_slice(&b"'"[..usize::from(index > 0)]);
            out.extend_from_slice(part.as_bytes());
        }
    }

    pub(super) fn may_be_clock(&self) -> bool {
        has_clock_word(self.text)
    }

    /// Whether it can be a date, a time, an amount of money, or an array with `NULL`.
    pub(super) fn may_depend_on_settings(&self) -> bool {
        let is_special = |it: u8| it.is_ascii_digit() || it == b'{';
        self.is_string() && self.text.bytes().any(is_special)
    }
}

#[derive(Debug)]
pub(crate) struct Text<'a> {
    /// One space replaces each run of whitespace and comments.
    pub(crate) skeleton: String,
    pub(crate) literals: Vec<Literal<'a>>,
    /// Why this text cannot be prepared, whatever its skeleton means.
    pub(crate) refusal: Option<Reason>,
}

pub(crate) fn has_clock_word(value: &str) -> bool {
    let mut words = value.split(|it: char| !it.is_ascii_alphabetic());
    words.any(|word| CLOCK_WORDS.iter().any(|it| it.eq_ignore_ascii_case(word)))
}

/// A quick test, which passes every text that [`Text::new`] accepts.
pub(crate) fn may_be_read(sql: &[u8]) -> bool {
    let start = sql.trim_ascii_start();
    let has =
        |word: &[u8]| (start.get(..word.len())).is_some_and(|it| it.eq_ignore_ascii_case(word));
    sql.len() <= MAX_BYTES
        && [&b"select"[..], b"with", b"(", b"/*", b"--"]
            .into_iter()
            .any(has)
}

impl<'a> Text<'a> {
    /// Whether a string may continue the one before it.
    pub(crate) fn has_adjacent_literals(&self) -> bool {
        let mut between = self
            .skeleton
            .split(MARK)
            .skip(1)
            .take(self.literals.len().saturating_sub(1));
        between.any(|it| it[1..].trim_ascii().is_empty())
    }

    /// `None` if it is not a query.
    pub(crate) fn new(sql: &'a str) -> Option<Self> {
        let tokens = may_be_read(sql.as_bytes()).then(|| tokenize(sql))?;
        tokens
            .first()
            .filter(|it| it.is_any(&["select", "with", "("]))?;
        let mut text = Self {
            skeleton: String::with_capacity(sql.len() + 16),
            literals: Vec::new(),
            refusal: None,
        };
        let (mut end, mut previous) = (0, None);
        for token in &tokens {
            let gap = &sql[end..token.start];
            if !gap.is_empty() {
                text.check_gap(gap);
                text.skeleton.extend(previous.map(|_| ' '));
            }
            text.add(token, previous, gap.is_empty());
            (end, previous) = (token.end(), Some(token));
        }
        text.check_gap(&sql[end..]);
        // The lexer accepts a comment without an end.
        if sql[end..].contains("/*") && tokenize(&format!("{}\n;", &sql[end..])).is_empty() {
            text.refusal = Some(Reason::Syntax);
        }
        if text.literals.len() > Mask::BITS as usize {
            text.refusal = Some(Reason::Size);
        }
        Some(text)
    }

    fn check_gap(&mut self, gap: &str) {
        if gap.len() > 2 && gap.contains("/*+") {
            self.refusal = Some(Reason::Hint);
        }
    }

    fn add(&mut self, token: &Token<'a>, previous: Option<&Token<'a>>, is_adjacent: bool) {
        let (text, touched) = (token.text, previous.filter(|_| is_adjacent));
        let class = match token.kind {
            Kind::Word if text.bytes().all(|it| it.is_ascii_digit()) => text
                .parse::<i64>()
                .ok()
                .map(|it| i32::try_from(it).map_or(Class::Int8, |_| Class::Int4)),
            Kind::Literal => {
                // The meaning of a backslash depends on settings. A line break joins two strings.
                if text.contains('\\') || touched.is_some_and(|it| it.text.ends_with('&')) {
                    self.refusal = Some(Reason::Escape);
                } else if previous.is_some_and(|it| it.kind == Kind::Literal) {
                    self.refusal = Some(Reason::Syntax);
                }
                let is_plain = text.starts_with('\'')
                    && text.bytes().filter(|it| *it == b'\'').count() % 2 == 0
                    && touched.is_none_or(|it| it.kind == Kind::Symbol);
                Some(if is_plain {
                    Class::String
                } else {
                    Class::OtherString
                })
            }
            _ => None,
        };
        if let Some(class) = class {
            self.skeleton.extend([MARK, char::from(class as u8)]);
            self.literals.push(Literal { class, text });
            return;
        }
        // The server truncates a longer name with a notice.
        if text.len() > MAX_IDENTIFIER_BYTES + 2 * usize::from(text.starts_with('"')) {
            self.refusal = Some(Reason::Notice);
        }
        self.skeleton.push_str(text);
    }

    pub(super) fn strings(&self) -> Mask {
        let indexed = self.literals.iter().enumerate();
        indexed.fold(0, |mask, (index, it)| {
            mask | Mask::from(it.is_string()) << index
        })
    }

    /// The literals that `lifted` has, or lacks.
    pub(super) fn select(
        &self,
        lifted: Mask,
        is_lifted: bool,
    ) -> impl Iterator<Item = &Literal<'a>> {
        let indexed = self.literals.iter().enumerate();
        indexed
            .filter_map(move |(index, it)| ((lifted >> index & 1 == 1) == is_lifted).then_some(it))
    }

    /// The SQL in which the literals of `lifted` follow the first `parameters`, and each literal's offset in it.
    pub(crate) fn sql(&self, lifted: Mask, mut parameters: usize) -> (String, Vec<usize>) {
        let mut parts = self.skeleton.split(MARK);
        let (mut sql, mut offsets) = (String::from_iter(parts.next()), Vec::new());
        for (index, (literal, part)) in self.literals.iter().zip(parts).enumerate() {
            offsets.push(sql.len());
            if lifted >> index & 1 == 0 {
                sql.push_str(literal.text);
            } else {
                parameters += 1;
                let is_touching = part[1..].starts_with(|it: char| !" ,):;".contains(it));
                let _infallible =
                    write!(sql, "${parameters}{}", if is_touching { " " } else { "" });
            }
            sql.push_str(&part[1..]);
        }
        (sql, offsets)
    }

    /// The SQL with `?` for every literal and number.
    pub(crate) fn masked(&self) -> String {
        let mut parts = self.skeleton.split(MARK);
        let mut sql = String::from_iter(parts.next());
        sql.extend(parts.flat_map(|it| ["?", &it[1..]]));
        let (mut masked, mut end) = (String::new(), 0);
        for token in tokenize(&sql) {
            if token.kind == Kind::Word && token.text.starts_with(|it: char| it.is_ascii_digit()) {
                masked.extend([&sql[end..token.start], "?"]);
                end = token.end();
            }
        }
        masked + &sql[end..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_and_comments_may_differ_within_a_skeleton() {
        let skeleton = |sql| Text::new(sql).unwrap().skeleton;
        let first = skeleton("SELECT a FROM t WHERE b = 1 AND c = 'x'");
        assert_eq!(
            skeleton("/* 7 */ SELECT a\nFROM t WHERE b = 22 AND c = '''' -- 8"),
            first
        );
        assert_ne!(
            skeleton("SELECT a FROM t WHERE b = 2147483648 AND c = 'x'"),
            first
        );
        assert_ne!(skeleton("SELECT a FROM t WHERE b = 1 AND c = 'x"), first);
        assert_ne!(skeleton("SELECT 1.5"), skeleton("SELECT 1 .5"));
        assert!(Text::new("/* SELECT */ DELETE FROM t").is_none());
    }

    #[test]
    fn a_text_whose_meaning_needs_more_than_its_tokens_is_refused() {
        for (rest, reason) in [
            ("/* open", Reason::Syntax),
            ("'a'\n'b'", Reason::Syntax),
            ("/*+ SeqScan(t) */ 1", Reason::Hint),
            (r"'a\'", Reason::Escape),
            ("U&'n!006fw' UESCAPE '!'", Reason::Escape),
            (&"a".repeat(64), Reason::Notice),
            (&"1,".repeat(129), Reason::Size),
        ] {
            let sql = format!("SELECT {rest}");
            assert_eq!(Text::new(&sql).unwrap().refusal, Some(reason), "{rest}");
        }
    }

    #[test]
    fn lifted_literals_follow_the_parameters() {
        let text = Text::new("SELECT 1 FROM t WHERE a = $1 AND b='it''s'AND c IN (2, 3)").unwrap();
        let expected = "SELECT 1 FROM t WHERE a = $1 AND b=$2 AND c IN (2, $3)";
        assert_eq!(text.sql(0b1010, 1).0, expected);
        let mut values = Vec::new();
        text.select(0b1010, true)
            .for_each(|it| it.write(&mut values));
        assert_eq!(values, b"it's3");
    }

    #[test]
    fn the_masked_text_has_no_value() {
        let sql = "SELECT t1.a /* 5 */ FROM t1 WHERE b IN (1.5, 1e9, 0x1f, 99999999999999999999, $$x$$, E'y')";
        let expected = "SELECT t1.a FROM t1 WHERE b IN (?.?, ?, ?, ?, ?, ?)";
        assert_eq!(Text::new(sql).unwrap().masked(), expected);
    }
}
