//! Validates a statement's arguments, which are in PostgreSQL's text format. Pure.

use std::borrow::Cow;

use super::derivation::{ParameterType, ValueType};
use gcache_types::keys::KeyType;

/// The date and time inputs whose value depends on the clock.
const RELATIVE_DATES: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// A valid argument.
#[derive(Debug)]
pub(crate) struct Argument<'a> {
    /// `None` is NULL.
    pub(crate) text: Option<Cow<'a, str>>,
    /// The elements that are not NULL, if this is an array of a type that narrows dependencies.
    pub(crate) elements: Option<Vec<String>>,
}

impl<'a> Argument<'a> {
    /// An argument that only PostgreSQL validates.
    pub(crate) fn unchecked(text: Option<Cow<'a, str>>) -> Self {
        Self {
            text,
            elements: None,
        }
    }

    pub(crate) fn into_owned(self) -> Argument<'static> {
        Argument {
            text: self.text.map(|it| it.into_owned().into()),
            elements: self.elements,
        }
    }

    /// Requires the canonical spelling of a type that narrows dependencies, because the reader invalidates only that.
    ///
    /// # Errors
    /// Describes what is expected.
    pub(crate) fn parse(
        text: Option<Cow<'a, str>>,
        parameter: ParameterType,
    ) -> Result<Self, String> {
        let Some(text) = text else {
            return Ok(Self::unchecked(None));
        };
        let key_type = match parameter.element {
            ValueType::Smallint => KeyType::Smallint,
            ValueType::Integer => KeyType::Integer,
            ValueType::Bigint => KeyType::Bigint,
            ValueType::Text => KeyType::Text,
            ValueType::Uuid => KeyType::Uuid,
            ValueType::Date => KeyType::Date,
            ValueType::Numeric | ValueType::Other => return Ok(Self::unchecked(Some(text))),
        };
        if !parameter.is_array {
            let text = canonical(text, key_type).ok_or_else(|| key_type.expects())?;
            return Ok(Self::unchecked(Some(text)));
        }
        let expected = || {
            format!(
                "an array such as {{a,b}}, each element {}",
                key_type.expects()
            )
        };
        let mut elements = parse_array(&text).ok_or_else(expected)?;
        for element in elements.iter_mut().flatten() {
            *element = canonical(std::mem::take(element).into(), key_type)
                .ok_or_else(expected)?
                .into_owned();
        }
        Ok(Self {
            text: Some(array_literal(elements.iter().map(Option::as_deref)).into()),
            elements: Some(elements.into_iter().flatten().collect()),
        })
    }
}

/// Drivers also send UUIDs in upper case or without hyphens.
fn canonical(text: Cow<'_, str>, key_type: KeyType) -> Option<Cow<'_, str>> {
    if key_type.is_canonical(&text) {
        return Some(text);
    }
    let is_uuid = key_type == KeyType::Uuid && matches!(text.len(), 32 | 36);
    Some(
        uuid::Uuid::try_parse(&text)
            .ok()
            .filter(|_| is_uuid)?
            .to_string()
            .into(),
    )
}

/// Whether `text` has a word such as `now`, also inside an array, a range or a row.
pub(crate) fn has_relative_date(text: &str) -> bool {
    let unquoted = text.replace(['\\', '"'], "");
    let mut words = unquoted.split(|c: char| !c.is_ascii_alphabetic());
    words.any(|word| {
        RELATIVE_DATES
            .iter()
            .any(|date| word.eq_ignore_ascii_case(date))
    })
}

/// Parses a one-dimensional array. Refuses explicit bounds, and escapes outside quotes.
fn parse_array(text: &str) -> Option<Vec<Option<String>>> {
    let mut rest = text.strip_prefix('{')?.strip_suffix('}')?.trim_matches(' ');
    let mut elements = Vec::new();
    while !rest.is_empty() {
        if !elements.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start_matches(' ');
        }
        if let Some(quoted) = rest.strip_prefix('"') {
            let (mut chars, mut element) = (quoted.chars(), String::new());
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => element.push(chars.next()?),
                    other => element.push(other),
                }
            }
            rest = chars.as_str().trim_start_matches(' ');
            elements.push(Some(element));
        } else {
            let element;
            (element, rest) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            let element = element.trim_end_matches(' ');
            if element.is_empty()
                || element.contains(|c: char| c.is_control() || "{}\"\\".contains(c))
            {
                return None;
            }
            elements.push((!element.eq_ignore_ascii_case("null")).then(|| element.to_owned()));
        }
    }
    Some(elements)
}

/// Writes a one-dimensional array.
pub(crate) fn array_literal<'a>(elements: impl Iterator<Item = Option<&'a str>>) -> String {
    let is_plain = |text: &str| {
        let is_safe = |c: char| c.is_ascii_alphanumeric() || c == '-';
        !text.is_empty() && text.chars().all(is_safe) && !text.eq_ignore_ascii_case("null")
    };
    let elements = elements.map(|element| match element {
        None => Cow::from("NULL"),
        Some(text) if is_plain(text) => text.into(),
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")).into(),
    });
    format!("{{{}}}", elements.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_round_trip() {
        let elements = [
            Some(""),
            None,
            Some("null"),
            Some("a, b"),
            Some("\\\"{é}"),
            Some(" 7"),
        ];
        let parsed = parse_array(&array_literal(elements.into_iter())).unwrap();
        assert!(parsed.iter().map(Option::as_deref).eq(elements));
        assert_eq!(
            parse_array("{ a b , \"c\" }").unwrap(),
            [Some("a b".into()), Some("c".into())]
        );
        for invalid in [
            "",
            "7",
            "{7,}",
            "{,7}",
            "{{7}}",
            "{\"a\"b}",
            "{\"a}",
            "{a\\,b}",
            "{\t7}",
            "[1:1]={7}",
        ] {
            assert_eq!(parse_array(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn relative_dates_are_found_in_any_container() {
        for text in [
            "now",
            " NOW() ",
            "today 10:00",
            "10:00tomorrow",
            "{n\\ow}",
            "[yester\"day\",)",
        ] {
            assert!(has_relative_date(text), "{text}");
        }
        assert!(!has_relative_date("2026-01-01 snow, unknown"));
    }
}
