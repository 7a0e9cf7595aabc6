//! Key types and their canonical spellings. Pure.

pub mod full_date;
mod timestamp;
pub mod uuid_case;

use std::borrow::Cow;

use time::{Date, Month};

/// The maximum number of columns in a table's key.
pub const MAX_KEY_COLUMNS: usize = 8;

/// The type of a group's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyType {
    /// Any text.
    Text,
    /// A 16-bit integer.
    Smallint,
    /// A 32-bit integer.
    Integer,
    /// A 64-bit integer.
    Bigint,
    /// A UUID (RFC 9562).
    Uuid,
    /// A date (RFC 3339's `full-date`).
    Date,
}

/// The maximum length of a suggested key. Longer suggestions are omitted, because error messages are truncated.
const MAX_SUGGESTION_BYTES: usize = 256;

impl KeyType {
    /// Every type with its name in the groups file and in PostgreSQL.
    pub const ALL: [(Self, &'static str); 6] = [
        (Self::Text, "text"),
        (Self::Smallint, "smallint"),
        (Self::Integer, "integer"),
        (Self::Bigint, "bigint"),
        (Self::Uuid, "uuid"),
        (Self::Date, "date"),
    ];

    /// The name of the type.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Smallint => "smallint",
            Self::Integer => "integer",
            Self::Bigint => "bigint",
            Self::Uuid => "uuid",
            Self::Date => "date",
        }
    }

    /// Checks that `key` is the canonical spelling of a value of this type.
    ///
    /// If both `7` and `07` were accepted, one row would have two cache entries, and invalidating one would leave the
    /// other stale.
    ///
    /// # Errors
    /// Returns the expected format if the key is invalid.
    pub fn check(self, key: &[u8]) -> Result<(), InvalidKey> {
        check_parts(&[self], key)
    }

    /// Whether it is `smallint`, `integer` or `bigint`.
    pub fn is_integer(self) -> bool {
        matches!(self, Self::Smallint | Self::Integer | Self::Bigint)
    }

    /// The canonical spelling of the value that `text` denotes, if it is a common spelling of one.
    fn canonical(self, text: &str) -> Option<String> {
        let trimmed = text.trim().trim_end_matches('/');
        let canonical = match self {
            Self::Text => text.to_owned(),
            Self::Smallint | Self::Integer | Self::Bigint => canonical_number(trimmed)?,
            Self::Uuid => canonical_uuid(trimmed)?,
            Self::Date => canonical_date(trimmed)?,
        };
        self.is_canonical(&canonical).then_some(canonical)
    }

    /// Whether `text` is the one accepted spelling of a value of this type.
    pub fn is_canonical(self, text: &str) -> bool {
        match self {
            Self::Text => !text.contains('\0'),
            Self::Smallint => is_number(text) && text.parse::<i16>().is_ok(),
            Self::Integer => is_number(text) && text.parse::<i32>().is_ok(),
            Self::Bigint => is_number(text) && text.parse::<i64>().is_ok(),
            Self::Uuid => is_uuid(text.as_bytes()),
            Self::Date => date(text).is_some(),
        }
    }

    /// Describes the accepted format, for error messages.
    pub fn expects(self) -> &'static str {
        match self {
            Self::Text => "UTF-8 text without NUL bytes",
            Self::Smallint => "a 16-bit integer without spaces, leading zeros or a plus sign",
            Self::Integer => "a 32-bit integer without spaces, leading zeros or a plus sign",
            Self::Bigint => "a 64-bit integer without spaces, leading zeros or a plus sign",
            Self::Uuid => {
                "a lowercase UUID with hyphens, such as 01890a5d-ac96-774b-bcce-b302099a8057"
            }
            Self::Date => "a date, such as 2026-02-28",
        }
    }
}

/// The accepted spelling of a key, or of one part of it. Extends [`KeyType`] with formats that cannot be declared, and
/// are derived only from a table's catalog entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFormat {
    /// A type that a group can declare.
    Plain(KeyType),
    /// `date`, including the infinities and the years outside 1 to 9999, which [`KeyType::Date`] lacks.
    Date,
    /// `char(n)`, without its padding.
    Char,
    /// `numeric`, with exactly the column's scale if it has one, and otherwise without trailing zeros.
    Numeric(Option<u16>),
    /// `timestamp`, as in PostgreSQL's JSON output.
    Timestamp,
    /// `timestamptz`, as in PostgreSQL's JSON output in UTC.
    Timestamptz,
}

impl From<KeyType> for KeyFormat {
    fn from(key_type: KeyType) -> Self {
        Self::Plain(key_type)
    }
}

impl KeyFormat {
    fn name(self) -> &'static str {
        match self {
            Self::Plain(key_type) => key_type.name(),
            Self::Date => "date",
            Self::Char => "char",
            Self::Numeric(_) => "numeric",
            Self::Timestamp => "timestamp",
            Self::Timestamptz => "timestamptz",
        }
    }

    /// The canonical spelling of the value that `text` denotes, if it is a common spelling of one.
    pub fn canonical(self, text: &str) -> Option<String> {
        let trimmed = text.trim().trim_end_matches('/');
        match self {
            Self::Plain(key_type) => key_type.canonical(text),
            Self::Date => full_date::canonical(trimmed).or_else(|| KeyType::Date.canonical(text)),
            Self::Char => KeyType::Text.canonical(text.trim_end_matches(' ')),
            Self::Numeric(scale) => canonical_numeric(trimmed, scale),
            Self::Timestamp => timestamp::canonical(trimmed, false),
            Self::Timestamptz => timestamp::canonical(trimmed, true),
        }
    }

    fn accepts(self, text: &str) -> bool {
        match self {
            Self::Plain(key_type) => key_type.is_canonical(text),
            Self::Date => full_date::day_number(text).is_some(),
            _ => self.canonical(text).as_deref() == Some(text),
        }
    }

    fn expects(self) -> Cow<'static, str> {
        match self {
            Self::Plain(key_type) => key_type.expects().into(),
            Self::Date => KeyType::Date.expects().into(),
            Self::Char => "UTF-8 text without trailing spaces or NUL bytes".into(),
            Self::Numeric(None) => {
                "a decimal number without an exponent, a plus sign or redundant zeros, such as 1.5".into()
            }
            Self::Numeric(Some(0)) => "an integer without leading zeros or a plus sign".into(),
            Self::Numeric(Some(scale)) => format!(
                "a number with exactly {scale} decimal place{}, without an exponent, a plus sign or leading zeros",
                if scale == 1 { "" } else { "s" }
            )
            .into(),
            Self::Timestamp => {
                "a timestamp such as 2026-02-28T09:30:00, with up to 6 decimal places that do not end in 0".into()
            }
            Self::Timestamptz => {
                "a UTC timestamp such as 2026-02-28T09:30:00+00:00, with up to 6 decimal places that do not end in 0"
                    .into()
            }
        }
    }
}

/// Checks a key that has a part for each of `types`.
///
/// # Errors
/// Returns the expected format if the key is invalid.
pub fn check_parts(types: &[KeyType], key: &[u8]) -> Result<(), InvalidKey> {
    check_formats(types, key)
}

/// Like [`check_parts`], but accepts any [`KeyFormat`].
pub fn check_formats(
    formats: &[impl Into<KeyFormat> + Copy],
    key: &[u8],
) -> Result<(), InvalidKey> {
    let text = std::str::from_utf8(key).ok();
    let key_formats = || {
        formats
            .iter()
            .map(|format| Into::<KeyFormat>::into(*format))
    };
    if let [single_format] = formats {
        let (single_format, text): (KeyFormat, _) = ((*single_format).into(), text.unwrap_or("\0"));
        if single_format.accepts(text) {
            return Ok(());
        }
        return Err(InvalidKey::new(
            single_format.expects(),
            single_format.canonical(text),
        ));
    }
    let key_parts = text.and_then(parts);
    let hint = match key_parts.filter(|parts| parts.len() == formats.len()) {
        Some(parts) => {
            let mut numbered = (1..).zip(key_formats().zip(parts));
            match numbered.find(|(_, (format, part))| !format.accepts(part)) {
                Some((number, (format, _))) => {
                    format!("part {number} must be {}", format.expects())
                }
                None => return Ok(()),
            }
        }
        None => ESCAPES.to_owned(),
    };
    let formats: Vec<KeyFormat> = key_formats().collect();
    let names: Vec<_> = formats.iter().map(|format| format.name()).collect();
    let (count, names) = (formats.len(), names.join("/"));
    let expects = format!("{count} parts separated by / ({names}); {hint}");
    Err(InvalidKey::new(expects, canonical_parts(&formats, key)))
}

/// How special characters are written in a composite key.
const ESCAPES: &str = "within a part, write ~1 for / and ~0 for ~";

/// Checks that a key has `count` parts, regardless of their types.
pub fn check_part_count(count: usize, key: &[u8]) -> Result<(), InvalidKey> {
    let key_parts = || std::str::from_utf8(key).ok().and_then(parts);
    if count == 1 || key_parts().is_some_and(|parts| parts.len() == count) {
        return Ok(());
    }
    let expects = format!("{count} parts separated by /; {ESCAPES}");
    let canonical = canonical_parts(&vec![KeyType::Text.into(); count], key);
    Err(InvalidKey::new(expects, canonical))
}

/// Whether one of a key's `count` parts is a non-canonical spelling for some column type, such as `07` or a padded
/// `char(n)`. Only the column's type decides whether such a key is valid.
pub fn looks_misspelled(count: usize, key: &[u8]) -> bool {
    const TYPES: [KeyType; 3] = [KeyType::Bigint, KeyType::Uuid, KeyType::Date];
    const FORMATS: [KeyFormat; 2] = [KeyFormat::Char, KeyFormat::Numeric(None)];
    let is_misspelled = |part: &str| {
        let mut formats = TYPES.into_iter().map(KeyFormat::from).chain(FORMATS);
        !TYPES.iter().any(|format| format.is_canonical(part))
            && formats.any(|format| {
                format
                    .canonical(part)
                    .is_some_and(|canonical| canonical != part)
            })
    };
    std::str::from_utf8(key).is_ok_and(|key| key.splitn(count, '/').any(is_misspelled))
}

/// The canonical spelling of a composite key. Tolerates a trailing `/` and an unescaped `~`.
fn canonical_parts(types: &[KeyFormat], key: &[u8]) -> Option<String> {
    let mut texts: Vec<&str> = std::str::from_utf8(key).ok()?.split('/').collect();
    if texts.len() > types.len() {
        texts.pop_if(|last| last.is_empty());
    }
    if texts.len() != types.len() {
        return None;
    }
    let canonical = types.iter().zip(texts).map(|(format, text)| {
        let unescaped = parts(text).and_then(|mut parts| parts.pop());
        format.canonical(unescaped.as_deref().unwrap_or(text))
    });
    let canonical: Vec<String> = canonical.collect::<Option<_>>()?;
    Some(joined(canonical.iter().map(String::as_str)))
}

/// Accepts a plus sign, leading zeros and a fraction of zero.
fn canonical_number(text: &str) -> Option<String> {
    let (integer_part, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number: i64 = integer_part.parse().ok()?;
    fraction
        .bytes()
        .all(|digit| digit == b'0')
        .then(|| number.to_string())
}

/// Accepts upper case, braces, a URN prefix, and missing or misplaced hyphens.
fn canonical_uuid(text: &str) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    let bare = lower
        .trim_start_matches("urn:uuid:")
        .trim_matches(['{', '}']);
    let mut uuid = bare.replace('-', "");
    if uuid.len() != 32 || !uuid.is_ascii() {
        return None;
    }
    for index in HYPHENS {
        uuid.insert(index, '-');
    }
    Some(uuid)
}

/// Accepts a timestamp, unpadded fields and `YYYYMMDD`. Other field orders are ambiguous.
fn canonical_date(text: &str) -> Option<String> {
    // Dropping the era would refer to a different row.
    if text.to_ascii_lowercase().ends_with("bc") {
        return None;
    }
    let day = text.split(['T', ' ']).next()?;
    let (year, rest) = day.split_at_checked(4)?;
    let (month, day) = match rest.strip_prefix('-') {
        Some(rest) => rest.split_once('-')?,
        None => rest.split_at_checked(2).filter(|(_, day)| day.len() == 2)?,
    };
    Some(format!("{year}-{month:0>2}-{day:0>2}"))
}

/// Splits a composite key at `/`, unescaping `~1` to `/` and `~0` to `~` as in a JSON Pointer (RFC 6901). Each
/// combination of parts has exactly one encoding. Returns `None` for an invalid escape.
#[must_use]
pub fn parts(key: &str) -> Option<Vec<Cow<'_, str>>> {
    let part = |part: &str| {
        let is_escape = |rest: &str| rest.starts_with(['0', '1']);
        part.split('~').skip(1).all(is_escape)
    };
    key.split('/')
        .map(|text| {
            part(text).then(|| {
                if text.contains('~') {
                    text.replace("~1", "/").replace("~0", "~").into()
                } else {
                    text.into()
                }
            })
        })
        .collect()
}

/// Builds a composite key. The inverse of [`parts`].
#[must_use]
pub fn joined<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let escaped = parts
        .into_iter()
        .map(|part| part.replace('~', "~0").replace('/', "~1"));
    escaped.collect::<Vec<_>>().join("/")
}

/// Parses a date in `YYYY-MM-DD` format. Returns `None` for an invalid date or any other format.
#[must_use]
pub fn date(text: &str) -> Option<Date> {
    let is_digit = |index: usize, byte: u8| match index {
        4 | 7 => byte == b'-',
        _ => byte.is_ascii_digit(),
    };
    let is_canonical = text.len() == 10
        && text
            .bytes()
            .enumerate()
            .all(|(index, byte)| is_digit(index, byte));
    if !is_canonical {
        return None;
    }
    let month: u8 = text[5..7].parse().ok()?;
    let (year, day) = (text[..4].parse().ok()?, text[8..].parse().ok()?);
    // PostgreSQL has no year 0.
    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok();
    date.filter(|date| date.year() > 0)
}

/// Whether `text` is an integer in canonical decimal form.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_plain = match digits.as_bytes() {
        [b'0'] => digits.len() == text.len(),
        [first, ..] => *first != b'0',
        [] => false,
    };
    is_plain && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// The positions of the hyphens in a UUID.
const HYPHENS: [usize; 4] = [8, 13, 18, 23];

/// The length of a UUID with its hyphens.
const UUID_BYTES: usize = 36;

/// Whether `key` is 8-4-4-4-12 lower-case hexadecimal digits.
fn is_uuid(key: &[u8]) -> bool {
    key.len() == UUID_BYTES
        && key.iter().enumerate().all(|(index, byte)| {
            if HYPHENS.contains(&index) {
                *byte == b'-'
            } else {
                matches!(byte, b'0'..=b'9' | b'a'..=b'f')
            }
        })
}

/// An invalid key. The message describes the expected format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key of this group must be {expects}")]
pub struct InvalidKey {
    expects: Cow<'static, str>,
}

impl InvalidKey {
    /// Describes the accepted form, with the canonical spelling of the rejected key if it has one.
    fn new(expects: impl Into<Cow<'static, str>>, canonical: Option<String>) -> Self {
        let mut expects = expects.into();
        if let Some(key) = canonical.filter(|key| (1..=MAX_SUGGESTION_BYTES).contains(&key.len())) {
            expects = format!("{expects}; did you mean \"{key}\"?").into();
        }
        Self { expects }
    }
}

/// Returns the canonical spelling of a decimal number: with `scale` decimal places, or without trailing zeros if there
/// is no scale. `None` if `text` is not a number in plain notation, or has more decimal places than `scale`.
fn canonical_numeric(text: &str, scale: Option<u16>) -> Option<String> {
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    if text.eq_ignore_ascii_case("nan") {
        return Some("NaN".to_owned());
    }
    if unsigned.eq_ignore_ascii_case("infinity") || unsigned.eq_ignore_ascii_case("inf") {
        return Some(format!("{sign}Infinity"));
    }
    let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let mut digits = integer.bytes().chain(fraction.bytes());
    if integer.len() + fraction.len() == 0 || !digits.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (integer, fraction) = (
        integer.trim_start_matches('0'),
        fraction.trim_end_matches('0'),
    );
    let is_zero = integer.is_empty() && fraction.is_empty();
    let sign = if is_zero { "" } else { sign };
    let places = scale.map_or(fraction.len(), usize::from);
    let point = if places == 0 { "" } else { "." };
    (fraction.len() <= places).then(|| format!("{sign}{integer:0>1}{point}{fraction:0<places$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_has_one_canonical_form() {
        let is_key = |text: &str| KeyType::Bigint.check(text.as_bytes()).is_ok();
        for text in [
            "0",
            "7",
            "-7",
            "10",
            "9223372036854775807",
            "-9223372036854775808",
        ] {
            assert!(is_key(text), "{text}");
        }
        for text in [
            "",
            "-",
            "-0",
            "00",
            "07",
            "+7",
            " 7",
            "7 ",
            "7.0",
            "1e3",
            "0x7",
            "٧",
            "--7",
            "9223372036854775808",
            "-9223372036854775809",
        ] {
            assert!(!is_key(text), "{text:?}");
        }
    }

    #[test]
    fn an_integer_must_fit_its_type() {
        for (key_type, largest, too_large) in [
            (KeyType::Smallint, "32767", "32768"),
            (KeyType::Integer, "-2147483648", "-2147483649"),
            (
                KeyType::Bigint,
                "9223372036854775807",
                "9223372036854775808",
            ),
        ] {
            assert!(key_type.check(largest.as_bytes()).is_ok(), "{largest}");
            let error = key_type.check(too_large.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("-bit integer"), "{error}");
        }
    }

    #[test]
    fn a_date_must_be_a_valid_calendar_date() {
        let is_key = |text: &str| KeyType::Date.check(text.as_bytes()).is_ok();
        for text in ["2026-12-20", "2024-02-29", "0001-01-01", "9999-12-31"] {
            assert!(is_key(text), "{text}");
        }
        for text in [
            "2026-02-29",
            "2026-13-01",
            "2026-1-01",
            "20261220",
            "0000-01-01",
            "2026-12-20 ",
            "+026-12-20",
            "20/12/2026",
            "infinity",
            "２026-1-1",
        ] {
            assert!(!is_key(text), "{text}");
        }
    }

    #[test]
    fn a_composite_key_has_one_canonical_form() {
        for key_parts in [
            &["7", "a/b"][..],
            &["", ""],
            &["~1", "~0~"],
            &["only"],
            &["ü", "/~/"],
        ] {
            let key = joined(key_parts.iter().copied());
            assert_eq!(parts(&key).unwrap(), key_parts, "{key}");
            assert_eq!(joined(parts(&key).unwrap().iter().map(|part| &**part)), key);
        }
        assert_eq!(joined(["a/b", "~"]), "a~1b/~0");
        for key in ["a~", "a~2", "~/b"] {
            assert_eq!(parts(key), None, "{key}");
        }
        let types = [KeyType::Integer, KeyType::Text];
        assert!(check_parts(&types, b"7/eu").is_ok());
        for key in ["7", "07/eu", "7/eu/west", "eu/7", "7/a~b"] {
            let error = check_parts(&types, key.as_bytes()).unwrap_err().to_string();
            assert!(
                error.contains("2 parts") && error.contains("integer/text"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_uuid_has_one_canonical_form() {
        let is_key = |text: &str| KeyType::Uuid.check(text.as_bytes()).is_ok();
        assert!(is_key("01890a5d-ac96-774b-bcce-b302099a8057"));
        for text in [
            "01890A5D-ac96-774b-bcce-b302099a8057",
            "01890a5dac96774bbcceb302099a8057",
            "{01890a5d-ac96-774b-bcce-b302099a8057}",
            "01890a5d-ac96-774b-bcce-b302099a805",
            "01890a5d-ac96-774b-bcce-b302099a805g",
            "01890a5d_ac96-774b-bcce-b302099a8057",
        ] {
            assert!(!is_key(text), "{text}");
        }
    }

    #[test]
    fn a_rejection_suggests_the_canonical_spelling() {
        use KeyType::{Bigint, Date, Smallint, Text, Uuid};
        const UUID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
        let long = format!("07/{}", "x".repeat(MAX_SUGGESTION_BYTES));
        for (types, key, expected) in [
            (&[Bigint][..], "07", Some("7")),
            (&[Bigint], " +7.0", Some("7")),
            (&[Bigint], "-0", Some("0")),
            (&[Bigint], "1/", Some("1")),
            (&[Bigint], "7.5", None),
            (&[Bigint], "delete", None),
            (&[Smallint], "040000", None),
            (&[Uuid], "01890A5D-AC96-774B-BCCE-B302099A8057", Some(UUID)),
            (&[Uuid], "{01890a5dac96774bbcceb302099a8057}", Some(UUID)),
            (&[Uuid], "aééééééééééééééé0", None),
            (&[Date], "2024-03-05T00:00:00.000Z", Some("2024-03-05")),
            (&[Date], "2024-3-5", Some("2024-03-05")),
            (&[Date], "20240305", Some("2024-03-05")),
            (&[Date], "2024-2-30", None),
            (&[Date], "0044-03-15 BC", None),
            (&[Date], "05.03.2024", None),
            (&[Text], "a\0", None),
            (&[Bigint, Text], "07/a~1b/", Some("7/a~1b")),
            (&[Text, Text], "~ann/c", Some("~0ann/c")),
            (&[Text, Text], "a/b/c", None),
            (&[Text, Text], "a", None),
            (&[Bigint, Text], &long, None),
        ] {
            let message = check_parts(types, key.as_bytes()).unwrap_err().to_string();
            let suggestion = message.split_once("did you mean \"");
            let suggestion = suggestion.and_then(|(_, rest)| rest.strip_suffix("\"?"));
            assert_eq!(suggestion, expected, "{key}: {message}");
        }
    }

    #[test]
    fn only_a_non_canonical_typed_value_looks_misspelled() {
        for (count, key, expected) in [
            (1, "07", true),
            (1, "1/", true),
            (1, "01890A5D-AC96-774B-BCCE-B302099A8057", true),
            (1, "2024-03-05 00:00:00", true),
            (2, "acme/07", true),
            (1, "acme/07", false),
            (2, "acme/7", false),
            (1, "20240305", false),
            (1, "2024-03-05", false),
            (1, "Tom", false),
            (1, "Tom  ", true),
            (1, "1.50", true),
            (1, "1.5", false),
        ] {
            assert_eq!(looks_misspelled(count, key.as_bytes()), expected, "{key}");
        }
    }

    #[test]
    fn text_is_the_same_as_in_postgresql() {
        assert!(KeyType::Text.check("Zoë /?".as_bytes()).is_ok());
        assert!(KeyType::Text.check(b"a\0b").is_err());
        assert!(KeyType::Text.check(b"\xff").is_err());
    }

    #[test]
    fn equal_numbers_have_one_spelling() {
        for (text, scale, expected) in [
            ("1.50", None, Some("1.5")),
            ("100", None, Some("100")),
            ("100.", None, Some("100")),
            ("+01.5", Some(2), Some("1.50")),
            ("-.5", Some(2), Some("-0.50")),
            ("-0.000", Some(2), Some("0.00")),
            ("7.0", Some(0), Some("7")),
            ("nan", Some(2), Some("NaN")),
            ("-inf", None, Some("-Infinity")),
            ("1.505", Some(2), None),
            ("-nan", None, None),
            ("1e3", None, None),
            ("1.2.3", None, None),
            ("--1", None, None),
            (".", None, None),
            ("", None, None),
        ] {
            assert_eq!(
                canonical_numeric(text, scale).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
