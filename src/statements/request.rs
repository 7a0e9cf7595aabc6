//! A read of one statement with its arguments, and the version keys that it depends on. Pure.

use std::borrow::Cow;

use bytes::Bytes;

use super::arguments::{Argument, has_relative_date};
use super::derivation::{Derivation, Derived, ValueType};
use super::keys::{DependencyId, MAX_REQUEST_BYTES, version_key};
use super::list::{Statements, parameter_count};
use crate::hash::MAX_KEY_BYTES;
use crate::keys::{joined, parts};
use crate::sql_lexer::tokenize;

/// A read that needs more versions is not cached, because the lookups would cost more than its query.
const MAX_VERSIONS: usize = 256;

/// Why a key does not lead to a result. The messages contain no argument.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    BadKey(String),
    /// The reader has refused the statement.
    Refused(String),
}

/// A valid read.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) name: &'a str,
    pub(crate) sql: &'a str,
    /// The name and the canonical arguments, as a composite key.
    pub(crate) key: Cow<'a, str>,
    arguments: Vec<Argument<'a>>,
    /// The derivation, and the statement in it. `None` until the reader has analyzed the statement.
    derived: Option<(&'a Derivation, &'a Derived)>,
}

impl<'a> Request<'a> {
    /// Parses a composite key of a statement's name and its arguments.
    pub(crate) fn parse(
        statements: &'a Statements,
        derivation: Option<&'a Derivation>,
        key: &'a [u8],
    ) -> Result<Self, RequestError> {
        let malformed = || {
            let expected = "a key of this group must be a statement's name and its arguments, separated by /, as \
                UTF-8 without NUL; within an argument, write ~1 for / and ~0 for ~";
            RequestError::BadKey(expected.to_owned())
        };
        let key = str::from_utf8(key)
            .ok()
            .filter(|key| !key.contains('\0'))
            .ok_or_else(malformed)?;
        let mut texts = parts(key).ok_or_else(malformed)?.into_iter();
        let listed = texts
            .next()
            .and_then(|name| statements.texts().get_key_value(&*name));
        let (name, sql) = listed.ok_or_else(|| {
            RequestError::BadKey(
                "the group has no statement of this name; gcache group show lists them".to_owned(),
            )
        })?;
        let derived = match derivation.and_then(|it| Some((it, it.statements.get(name)?))) {
            Some((_, Err(reason))) => {
                return Err(RequestError::Refused(format!("statement {name}: {reason}")));
            }
            Some((derivation, Ok(derived))) => Some((derivation, derived)),
            None => None,
        };
        let count = derived.map_or_else(|| parameter_count(sql), |(_, it)| it.parameters.len());
        if texts.len() != count {
            let (plural, found) = (if count == 1 { "" } else { "s" }, texts.len());
            return Err(RequestError::BadKey(format!(
                "statement {name} takes {count} argument{plural}, but the key has {found}"
            )));
        }
        let arguments = texts.enumerate().map(|(index, text)| match derived {
            Some((_, derived)) => {
                Argument::parse(text, derived.parameters[index]).map_err(|expected| {
                    RequestError::BadKey(format!(
                        "argument {} of statement {name} must be {expected}",
                        index + 1
                    ))
                })
            }
            None => Ok(Argument::unchecked(text)),
        });
        let arguments: Vec<_> = arguments.collect::<Result<_, _>>()?;
        let key: Cow<'_, str> = if arguments
            .iter()
            .all(|it| matches!(it.text, Cow::Borrowed(_)))
        {
            key.into()
        } else {
            joined(
                [&**name]
                    .into_iter()
                    .chain(arguments.iter().map(|it| &*it.text)),
            )
            .into()
        };
        if key.len() > MAX_REQUEST_BYTES {
            return Err(RequestError::BadKey(format!(
                "the name and arguments of statement {name} are longer than {MAX_REQUEST_BYTES} bytes"
            )));
        }
        Ok(Self {
            name,
            sql,
            key,
            arguments,
            derived,
        })
    }

    /// The arguments in PostgreSQL's text format.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = &str> {
        self.arguments.iter().map(|argument| &*argument.text)
    }

    pub(crate) fn derived(&self) -> Option<&'a Derived> {
        Some(self.derived?.1)
    }

    /// The ID in the statement's result keys, or `None` while it may not be cached. It changes with the statement's
    /// text or schema, also within a generation.
    pub(crate) fn id(&self) -> Option<u64> {
        let (derivation, _) = self.derived?;
        match &derivation.admissions {
            Some(admissions) => Some(admissions.get(self.name)?.id),
            None => Some(derivation.hash),
        }
    }

    /// Whether a result of this many rows can be an arbitrary choice among rows that sort equally.
    pub(crate) fn may_omit_ties(&self, rows: usize) -> bool {
        tokenize(self.sql).windows(2).any(|pair| {
            let index = pair[1]
                .text
                .strip_prefix('$')
                .and_then(|it| it.parse::<usize>().ok()?.checked_sub(1));
            let count = index
                .and_then(|index| self.arguments().nth(index))
                .unwrap_or(pair[1].text)
                .parse();
            pair[0].is("limit") && count == Ok(rows)
                || pair[0].is("offset") && count != Ok(0)
                || pair[0].is("fetch")
                || pair[0].is("distinct") && pair[1].is("on")
        })
    }

    /// The [ID](Self::id) and the distinct version keys, in a fixed order. `None` if the result must not be cached.
    pub(crate) fn version_keys(&self) -> Option<(u64, Vec<Bytes>)> {
        let (derivation, derived) = self.derived?;
        let admission = derivation.admission(self.name);
        let id = admission.map(|it| it.id).or_else(|| self.id())?;
        let mut typed = derived.parameters.iter().zip(self.arguments());
        if typed.any(|(parameter, text)| {
            (derived.parses_dates || parameter.element == ValueType::Other)
                && has_relative_date(text)
        }) {
            return None;
        }
        let mut keys = Vec::with_capacity(derived.bindings.len());
        for (position, binding) in derived.bindings.iter().enumerate() {
            let dependency = match admission {
                Some(admission) => DependencyId::Admitted(admission.dependencies[position]),
                None => DependencyId::Indexed {
                    derivation: id,
                    index: binding.dependency,
                },
            };
            let arguments = || {
                binding
                    .parameters
                    .iter()
                    .map(|index| &self.arguments[*index])
            };
            let mut add = |element: &str| {
                let values = arguments().map(|it| {
                    if it.elements.is_some() {
                        element
                    } else {
                        &*it.text
                    }
                });
                keys.push(Bytes::from(version_key(dependency, values)));
            };
            match arguments().find_map(|argument| argument.elements.as_ref()) {
                Some(elements) => elements.iter().for_each(|element| add(element)),
                None => add(""),
            }
            if keys.len() > MAX_VERSIONS {
                return None;
            }
        }
        keys.sort_unstable();
        keys.dedup();
        // The reader does not invalidate a longer key.
        keys.iter()
            .all(|key| key.len() <= MAX_KEY_BYTES)
            .then_some((id, keys))
    }
}
