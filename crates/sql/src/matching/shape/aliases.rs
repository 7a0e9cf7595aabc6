//! Finds the table aliases whose names do not affect a result, so that a shape can number them. Pure.
//!
//! Some query builders choose random ones. An alias qualifies if each occurrence of its name either follows an item of a
//! `FROM` clause, or qualifies a column.

use std::sync::LazyLock;

use gcache_types::sql_lexer::{Kind, Token};
use gcache_types::sql_names::MAX_IDENTIFIER_BYTES;

/// Further aliases keep their names.
const MAX_ALIASES: usize = 64;

/// An alias with this many digits is probably random.
const RANDOM_DIGITS: usize = 6;

/// After these, a name with a dot is that of a table, a type or a collation.
const BEFORE_SCHEMA: [&str; 8] = [
    "from", "join", "only", "lateral", "table", "::", "as", "collate",
];

/// These end a `FROM` clause. All are reserved.
const AFTER_FROM: [&str; 12] = [
    "select",
    "where",
    "group",
    "having",
    "window",
    "order",
    "limit",
    "offset",
    "fetch",
    "union",
    "intersect",
    "except",
];

static NUMBERED: LazyLock<Vec<String>> = LazyLock::new(|| {
    (1..=MAX_ALIASES)
        .map(|it| format!("\"alias {it}\""))
        .collect()
});

/// What the next token of a bracket can be.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Elsewhere,
    /// The start of an item in `FROM`.
    Item,
    /// The rest of the item's name, or its alias.
    AfterItem,
    /// Anything else in `FROM`, such as a join's condition.
    InFrom,
}

/// A name without its quotes, and whether it had them.
#[derive(Clone, Copy)]
struct Name<'a>(&'a str, bool);

impl<'a> Name<'a> {
    fn of(token: &Token<'a>) -> Option<Self> {
        match token.kind {
            Kind::Word => Some(Self(token.text, false)),
            Kind::QuotedIdentifier => token
                .text
                .get(1..token.text.len() - 1)
                .map(|it| Self(it, true)),
            _ => None,
        }
    }

    fn is(self, other: Self) -> bool {
        let folded = |Self(text, is_quoted): Self| {
            text.bytes().map(move |it| {
                if is_quoted {
                    it
                } else {
                    it.to_ascii_lowercase()
                }
            })
        };
        self.0.len() == other.0.len() && folded(self).eq(folded(other))
    }

    /// Whether it is certainly no keyword.
    fn may_be_alias(self) -> bool {
        let Self(text, is_quoted) = self;
        !text.is_empty()
            && (is_quoted
                || text.contains(|it: char| it.is_ascii_digit())
                    && !text.starts_with(|it: char| it.is_ascii_digit()))
    }
}

/// The position of each token.
fn positions(tokens: &[Token<'_>]) -> Vec<Position> {
    use Position::{AfterItem, Elsewhere, InFrom, Item};
    // In a bracket without a `SELECT` of its own, `FROM` separates a function's arguments.
    let (mut outer, mut current, mut is_query) = (Vec::new(), Elsewhere, false);
    let step = |(index, token): (usize, &Token<'_>)| {
        let (position, last) = (
            current,
            index.checked_sub(1).map_or("", |it| tokens[it].text),
        );
        let follows = |words: &[&str]| words.iter().any(|it| last.eq_ignore_ascii_case(it));
        let is_keyword = token.kind == Kind::Word && !follows(&[".", "as"]);
        is_query |= is_keyword && token.is("select");
        current = match (token.text, position) {
            ("(" | "[", _) => {
                // A function's alias also names its column.
                let (inside, after) = match position {
                    Item => (Item, AfterItem),
                    AfterItem | InFrom => (Elsewhere, InFrom),
                    Elsewhere => (Elsewhere, Elsewhere),
                };
                outer.push((after, std::mem::take(&mut is_query)));
                inside
            }
            (")" | "]", _) => {
                let after;
                (after, is_query) = outer.pop().unwrap_or((Elsewhere, false));
                after
            }
            _ if is_keyword && is_query && token.is("from") && !follows(&["distinct", "rows"]) => {
                Item
            }
            (_, Elsewhere) => Elsewhere,
            _ if is_keyword && token.is_any(&AFTER_FROM) => Elsewhere,
            (",", _) => Item,
            _ if is_keyword && token.is("join") => Item,
            (_, Item) if token.is_any(&["table", "values", "with"]) => Elsewhere,
            (_, Item) if token.is_any(&["only", "lateral"]) => Item,
            (_, Item) | (".", AfterItem) => AfterItem,
            (_, AfterItem) if last == "." || token.is("as") => AfterItem,
            _ => InFrom,
        };
        position
    };
    tokens.iter().enumerate().map(step).collect()
}

/// The index of each occurrence of an alias, with the name that replaces it. With `only_random`, readable ones remain.
pub(super) fn numbered(tokens: &[Token<'_>], only_random: bool) -> Vec<(usize, &'static str)> {
    let positions = positions(tokens);
    let at = |index: usize| tokens.get(index).map_or("", |it| it.text);
    let is_definition =
        |index: usize| positions[index] == Position::AfterItem && at(index - 1) != ".";
    let is_qualifier = |index: usize| {
        let is_schema = positions[index] == Position::Item
            || index == 0
            || tokens[index - 1].is_any(&BEFORE_SCHEMA)
            || at(index - 1) == ".";
        // `alias.*` names a column after the alias, unless it is a whole item of the select list.
        let is_column = match (tokens.get(index + 2), tokens.get(index + 3)) {
            (Some(star), next) if star.is("*") => next.is_some_and(|it| it.is_any(&[",", "from"])),
            (name, next) => {
                name.and_then(Name::of).is_some()
                    && next.is_none_or(|it| !it.is_any(&[".", "("]) && it.kind != Kind::Literal)
            }
        };
        at(index + 1) == "." && is_column && !is_schema
    };
    let names = || {
        tokens
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((index, Name::of(it)?)))
    };
    let is_random =
        |name: Name<'_>| name.0.bytes().filter(u8::is_ascii_digit).count() >= RANDOM_DIGITS;
    let mut aliases: Vec<(Name<'_>, bool)> = Vec::new();
    for (index, name) in names() {
        // The server truncates a longer name, which may then equal another.
        if name.0.len() > MAX_IDENTIFIER_BYTES {
            return Vec::new();
        }
        let is_candidate =
            is_definition(index) && name.may_be_alias() && (is_random(name) || !only_random);
        if is_candidate && aliases.len() < MAX_ALIASES && !aliases.iter().any(|(it, _)| it.is(name))
        {
            aliases.push((name, true));
        }
    }
    let mut occurrences = Vec::new();
    for (index, name) in names()
        .take_while(|_| !aliases.is_empty())
        .collect::<Vec<_>>()
    {
        if let Some(number) = aliases.iter().position(|(it, _)| it.is(name)) {
            aliases[number].1 &= is_definition(index) || is_qualifier(index);
            occurrences.push((index, number));
        } else if name.0.starts_with("alias ") {
            return Vec::new();
        }
    }
    if aliases
        .iter()
        .any(|(name, is_free)| !is_free && name.0.starts_with("alias "))
    {
        return Vec::new();
    }
    occurrences.retain(|(_, number)| aliases[*number].1);
    occurrences
        .into_iter()
        .map(|(index, number)| (index, &*NUMBERED[number]))
        .collect()
}
