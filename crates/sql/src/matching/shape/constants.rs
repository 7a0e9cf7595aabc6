//! Recognizes the strings that come from PostgreSQL's own vocabulary, and so are not a user's data. Pure.
//!
//! Each function takes a string without its quotes.

const INTERVAL_UNITS: &str =
    "microsecond millisecond second sec minute min hour day week month mon year";

/// The patterns of `to_char` and its relatives. Where one begins with another, it comes first.
const FORMAT_PATTERNS: &str = "\"t\" \"z\" month mon mm mi ms hh24 hh12 hh ss us yyyy yy iyyy iw id ddd dd day dy d ww w q \
    am pm tzh tzm tz of fm tm ff3 ff6 g l 0 9";

const ZONE_AREAS: &str =
    "Africa America Antarctica Arctic Asia Atlantic Australia Europe Indian Pacific Etc US";

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

/// Counts with their units, as in `1 day 12 hours`, or one count.
pub(super) fn is_interval(text: &str) -> bool {
    let is_count = |word: &str| word.parse::<i16>().is_ok();
    let is_unit = |word: &str| {
        is_in(
            INTERVAL_UNITS,
            word.strip_suffix(['s', 'S']).unwrap_or(word),
        )
    };
    let words: Vec<&str> = text.split(' ').collect();
    is_count(text)
        || words
            .chunks(2)
            .all(|it| matches!(it, [count, unit] if is_count(count) && is_unit(unit)))
}

/// A format such as `YYYY-MM`.
pub(super) fn is_format(text: &str) -> bool {
    let lowercase = text.to_ascii_lowercase();
    let mut rest = &*lowercase;
    while let Some(after) = (FORMAT_PATTERNS
        .split(' ')
        .find_map(|it| rest.strip_prefix(it)))
    .or_else(|| rest.strip_prefix([' ', '-', '/', ':', '.', ',']))
    {
        rest = after;
    }
    rest.is_empty()
}

/// `UTC`, or a name such as `Europe/Paris`.
pub(crate) fn is_zone(text: &str) -> bool {
    let is_place = |place: &str| {
        place
            .bytes()
            .all(|it| it.is_ascii_alphabetic() || b"_/-".contains(&it))
    };
    is_in("utc gmt", text)
        || (text.split_once('/'))
            .is_some_and(|(area, place)| is_in(ZONE_AREAS, area) && is_place(place))
}
