//! Parses bearer tokens from a file or an environment variable, for frontends and for client commands. Pure.
//!
//! A token may contain any character that an HTTP header can carry, so some lines could be a token or a comment.
//! Such a line is a comment and causes a warning. The prefix [`LITERAL`] makes it a token.

#[cfg(test)]
mod tests;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

/// A shorter token can be guessed.
const MIN_TOKEN_BYTES: usize = 16;

/// Makes the rest of the line a token, whatever it contains.
const LITERAL: &str = "literal: ";

/// The markers that start a comment, at the start of a line or after whitespace.
const MARKERS: [&str; 6] = ["#", "//", ";", "--", "/*", "<!--"];

/// The opening and closing markers of comments that may span lines.
const BLOCKS: [(&str, &str); 2] = [("/*", "*/"), ("<!--", "-->")];

/// Decoded sizes at which unpadded base64 that starts with `//` or `--` is a token. Without those two characters it
/// has 41, 62 or 84 characters, which is no usual token length. 16 and 24 bytes would leave 20 and 30, which are.
const UNPADDED_TOKEN_BYTES: [usize; 3] = [32, 48, 64];

/// The tokens of one file or variable. Not `Debug`: it holds credentials.
#[derive(Default)]
pub struct TokenList {
    /// The valid tokens, in order.
    pub tokens: Vec<String>,
    /// Whole lines that consist of one of `tokens` and a trailing comment. The comment may be part of the token, and
    /// the line is no easier to guess than its start, so a frontend accepts both.
    pub whole_lines: Vec<String>,
    /// The lines that the operator should check.
    pub warnings: Vec<TokenWarning>,
    /// The first skipped line that a frontend could know as a token from another source.
    first_skipped: Option<String>,
}

/// A line that may not mean what its author intended. It never contains the line's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenWarning {
    /// Counted from 1.
    line: usize,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    TooShort,
    TooShortBeforeComment,
    InvalidCharacters,
    AmbiguousComment,
    AmbiguousTrailingComment,
    UnclosedComment,
    ContainsSpaces,
}

impl fmt::Display for TokenWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} ", self.line)?;
        match self.kind {
            Kind::TooShort => write!(
                f,
                "is skipped: a token must be at least {MIN_TOKEN_BYTES} characters long"
            ),
            Kind::TooShortBeforeComment => write!(
                f,
                "is skipped as a short word and a comment: prefix it with {LITERAL:?} if the whole line is a token"
            ),
            Kind::InvalidCharacters => f.write_str(
                "is skipped: it contains control characters or invalid UTF-8; save the file as UTF-8",
            ),
            Kind::AmbiguousComment => write!(
                f,
                "is skipped as a comment: prefix it with {LITERAL:?} if it is a token, or with \"# \" if it is not"
            ),
            Kind::AmbiguousTrailingComment => write!(
                f,
                "is read as a token and a comment: prefix it with {LITERAL:?} if the whole line is the token"
            ),
            Kind::UnclosedComment => {
                f.write_str("opens a comment that is never closed, so all later lines are skipped")
            }
            Kind::ContainsSpaces => write!(
                f,
                "contains spaces and is accepted as a token: prefix it with {LITERAL:?} to confirm this, or with \
                 \"# \" if it is a comment"
            ),
        }
    }
}

impl TokenList {
    /// Parses a token file: UTF-8, or UTF-16 with a byte order mark, with any line endings.
    pub fn from_file(bytes: &[u8]) -> Self {
        let text = decode(bytes).replace("\r\n", "\n");
        let mut parser = Parser {
            list: Self::default(),
            block: None,
            has_closer: BLOCKS.map(|(_, closer)| text.contains(closer)),
        };
        for (line, text) in (1..).zip(text.split(['\n', '\r'])) {
            parser.read_line(line, text);
        }
        if let Some(block) = parser.block {
            parser.list.warn(block.line, Kind::UnclosedComment);
        }
        parser.list
    }

    /// Parses a variable. A single line is a token as it stands, and several lines are read as a file.
    pub fn from_variable(value: &str) -> Self {
        let token = trim(value);
        if token.contains(['\n', '\r']) {
            return Self::from_file(value.as_bytes());
        }
        let mut list = Self::default();
        if !token.is_empty() {
            list.add(1, token);
        }
        list
    }

    /// The token that a client sends: the first valid one, or else the first skipped line that could be one. A frontend
    /// that is configured with a digest or a variable accepts tokens that it would skip in a file.
    pub fn for_client(&self) -> Option<&str> {
        let token = self.tokens.first().or(self.first_skipped.as_ref());
        token.map(String::as_str)
    }

    /// Adds `token` if it is valid, and returns whether it is.
    fn add(&mut self, line: usize, token: &str) -> bool {
        if !fits_header(token) {
            self.warn(line, Kind::InvalidCharacters);
            false
        } else if token.len() < MIN_TOKEN_BYTES {
            self.skip(line, token, Kind::TooShort);
            false
        } else {
            self.tokens.push(token.to_owned());
            true
        }
    }

    fn skip(&mut self, line: usize, text: &str, kind: Kind) {
        if self.first_skipped.is_none() && fits_header(text) && first_word(text) == text {
            self.first_skipped = Some(text.to_owned());
        }
        self.warn(line, kind);
    }

    fn warn(&mut self, line: usize, kind: Kind) {
        self.warnings.push(TokenWarning { line, kind });
    }
}

struct Parser {
    list: TokenList,
    block: Option<Block>,
    /// For each of [`BLOCKS`], whether its closing marker occurs anywhere in the file.
    has_closer: [bool; BLOCKS.len()],
}

/// A block comment that is still open.
#[derive(Clone, Copy)]
struct Block {
    /// Its index in [`BLOCKS`].
    style: usize,
    /// Blocks nest, so that commenting out a range of lines covers the comments inside it.
    depth: usize,
    line: usize,
}

impl Parser {
    fn read_line(&mut self, line: usize, text: &str) {
        let mut rest = trim(text);
        while !rest.is_empty() {
            rest = trim(match self.block.take() {
                Some(block) => self.skip_block(block, rest),
                None => self.read_text(line, rest),
            });
        }
    }

    /// Skips to the end of `block` or of the line, and returns what follows.
    fn skip_block<'a>(&mut self, mut block: Block, text: &'a str) -> &'a str {
        let (opener, closer) = BLOCKS[block.style];
        let mut starts_word = true;
        for (at, character) in text.char_indices() {
            if starts_word && text[at..].starts_with(opener) {
                block.depth += 1;
            } else if let Some(rest) = text[at..].strip_prefix(closer) {
                block.depth -= 1;
                if block.depth == 0 {
                    return rest;
                }
            }
            starts_word = character.is_whitespace();
        }
        self.block = Some(block);
        ""
    }

    /// Reads text that is outside any comment, and returns what follows the start of a block comment.
    fn read_text<'a>(&mut self, line: usize, text: &'a str) -> &'a str {
        if let Some(token) = text.strip_prefix(LITERAL) {
            self.list.add(line, trim(token));
            return "";
        }
        let (token, comment) = split_trailing_comment(text);
        if !is_base64_token(token) && is_comment(text, token) {
            if could_be_token(text) {
                self.list.skip(line, text, Kind::AmbiguousComment);
            }
            return self.open_comment(line, text);
        }
        if token.contains(char::is_whitespace) {
            // The marker may be a word of the passphrase, and the words before it may be easy to guess.
            if self.list.add(line, text) {
                self.list.warn(line, Kind::ContainsSpaces);
            }
        } else if token.len() < MIN_TOKEN_BYTES && text.len() >= MIN_TOKEN_BYTES {
            self.list.skip(line, token, Kind::TooShortBeforeComment);
        } else if self.list.add(line, token) && !comment.is_empty() {
            self.list.whole_lines.push(text.to_owned());
            if !is_punctuation(first_word(comment)) {
                self.list.warn(line, Kind::AmbiguousTrailingComment);
            }
        }
        self.open_comment(line, comment)
    }

    /// Opens a block if `comment` starts one, and returns the text after its marker.
    fn open_comment<'a>(&mut self, line: usize, comment: &'a str) -> &'a str {
        for (style, (opener, _)) in BLOCKS.into_iter().enumerate() {
            let Some(rest) = comment.strip_prefix(opener) else {
                continue;
            };
            // Probably a generated password, which must not disable the tokens below it.
            let is_password = could_be_token(comment) && first_word(comment) == comment;
            if is_password && !self.has_closer[style] {
                return "";
            }
            self.block = Some(Block {
                style,
                depth: 1,
                line,
            });
            return rest;
        }
        ""
    }
}

/// Invalid sequences become U+FFFD, which is harmless in a comment and invalidates a token.
fn decode(bytes: &[u8]) -> String {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    let (pairs, _) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units)
}

/// Also removes byte order marks, which concatenated files have on any line, and the DOS end-of-file character.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{1a}'))
}

fn first_word(text: &str) -> &str {
    text.split(char::is_whitespace).next().unwrap_or(text)
}

fn is_punctuation(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_punctuation())
}

fn starts_with_marker(text: &str) -> bool {
    MARKERS.iter().any(|marker| text.starts_with(marker))
}

fn fits_header(token: &str) -> bool {
    !token.contains(|c: char| c.is_ascii_control() && c != '\t' || c == char::REPLACEMENT_CHARACTER)
}

/// Splits `text` before its first trailing comment. After several words, the marker must be a word of its own.
fn split_trailing_comment(text: &str) -> (&str, &str) {
    let mut words = text.split_whitespace();
    let mut end = words.next().map_or(0, str::len);
    for (index, word) in words.enumerate() {
        let comment = text[end..].trim_start();
        if starts_with_marker(word) && (index == 0 || is_punctuation(word)) {
            return (&text[..end], comment);
        }
        end = text.len() - comment.len() + word.len();
    }
    (text, "")
}

/// Whether all of `text` is a comment. `token` is `text` without its trailing comment.
fn is_comment(text: &str, token: &str) -> bool {
    let word = first_word(text);
    let has_several_words = word != token;
    // Covers `!`, `%`, `::`, `'` and `*`, with which a generated password may also start.
    let has_other_marker = is_punctuation(word) && has_several_words;
    let is_batch_remark = word.trim_start_matches('@').eq_ignore_ascii_case("rem");
    let ends_block = has_several_words && BLOCKS.iter().any(|(_, end)| token.ends_with(end));
    starts_with_marker(text) || has_other_marker || is_batch_remark || ends_block || is_rule(text)
}

/// Whether `text` is a horizontal rule, such as `========` or `=-=-=-=-`.
fn is_rule(text: &str) -> bool {
    let mut characters: Vec<char> = text.chars().collect();
    characters.sort_unstable();
    characters.dedup();
    characters.len() <= 2 && !text.contains(char::is_alphanumeric)
}

/// Whether the comment `text` could be a token instead.
fn could_be_token(text: &str) -> bool {
    let word = first_word(text);
    let is_plain_marker = starts_with_marker(word) && is_punctuation(word) && word != text;
    let is_plain_remark = matches!(word, "REM" | "@REM");
    text.len() >= MIN_TOKEN_BYTES && !is_plain_marker && !is_plain_remark && !is_rule(text)
}

/// Whether `word` is random base64 that happens to start with `//` or `--`, as one token in 4,096 does.
///
/// Commenting out a token adds two characters, which gives it a length that an encoder does not produce.
fn is_base64_token(word: &str) -> bool {
    let (engine, marker, symbols) = if word.starts_with("//") {
        (STANDARD_NO_PAD, "//", b"+/")
    } else {
        (URL_SAFE_NO_PAD, "--", b"-_")
    };
    // A doubled marker keeps the length a multiple of four.
    let Some(rest) = word
        .strip_prefix(marker)
        .filter(|rest| !rest.starts_with(marker))
    else {
        return false;
    };
    let has_both_cases = rest.contains(|c: char| c.is_ascii_uppercase())
        && rest.contains(|c: char| c.is_ascii_lowercase());
    let is_encoded = match word.strip_suffix("==").or(word.strip_suffix('=')) {
        Some(body) => {
            let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || symbols.contains(&byte);
            word.len().is_multiple_of(4) && body.bytes().all(is_digit)
        }
        None => engine
            .decode(word)
            .is_ok_and(|bytes| UNPADDED_TOKEN_BYTES.contains(&bytes.len())),
    };
    has_both_cases && is_encoded
}
