//! A read of one statement with its arguments, and the version keys that it depends on. Pure.

use std::borrow::Cow;

use bytes::Bytes;

use super::list::{Statements, parameter_count};
use crate::model::arguments::{Argument, has_relative_date};
use crate::model::derivation::{Binding, Derivation, Derived, ValueType};
use crate::model::keys::{
    DependencyId, IntervalStyle, MAX_LONG_REQUEST_BYTES, MAX_REQUEST_BYTES, RequestParts,
    ResultKey, request_key, version_key,
};
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::sql_lexer::tokenize;

/// Beyond this many versions, dependencies are widened, because the lookups would cost more than the query.
const MAX_VERSIONS: usize = 256;

/// Longer than any name in the time zone database.
const MAX_ZONE_BYTES: usize = 64;

/// The versions that a result depends on.
#[derive(Debug, PartialEq, Eq)]
pub struct VersionKeys {
    /// The request's [ID](Request::id).
    pub id: u64,
    /// Distinct, and in a fixed order.
    pub keys: Vec<Bytes>,
}

/// Why a key does not lead to a result. The messages contain no argument.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The key is invalid, for this reason.
    BadKey(String),
    /// The reader has refused the statement.
    Refused(String),
}

impl RequestError {
    fn malformed() -> Self {
        let expected = "a key of this group must be a statement's name and its arguments, separated by /, as \
            UTF-8 without NUL; within an argument, write ~1 for / and ~0 for ~";
        Self::BadKey(expected.to_owned())
    }

    fn too_long(name: &str, limit: usize) -> Self {
        Self::BadKey(format!(
            "the name and arguments of statement {name} are longer than {limit} bytes"
        ))
    }
}

fn is_zone(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"_/+-:<>.,".contains(&byte);
    (1..=MAX_ZONE_BYTES).contains(&name.len()) && name.bytes().all(is_valid)
}

/// A valid read.
#[derive(Debug)]
pub struct Request<'a> {
    /// The statement's name in its group.
    pub name: &'a str,
    /// The statement's text, with parameter placeholders.
    pub sql: &'a str,
    /// The name and the canonical arguments, as a composite key.
    pub key: Cow<'a, str>,
    /// The time zone of its session, unless that is UTC. It needs no escaping in SQL.
    pub zone: Option<Cow<'a, str>>,
    /// The `IntervalStyle` of its session, unless that is `postgres`.
    pub interval_style: Option<IntervalStyle>,
    arguments: Vec<Argument<'a>>,
    /// The derivation, and the statement in it. `None` until the reader has analyzed the statement.
    derived: Option<(&'a Derivation, &'a Derived)>,
}

impl<'a> Request<'a> {
    /// Parses a composite key of a statement's name and its arguments.
    pub fn parse(
        statements: &'a Statements,
        derivation: Option<&'a Derivation>,
        key: &'a [u8],
    ) -> Result<Self, RequestError> {
        let key = str::from_utf8(key)
            .ok()
            .filter(|key| !key.contains('\0'))
            .ok_or_else(RequestError::malformed)?;
        let RequestParts {
            name,
            zone,
            interval_style,
            arguments: texts,
        } = RequestParts::parse(key).ok_or_else(RequestError::malformed)?;
        if !zone.as_deref().is_none_or(is_zone) {
            return Err(RequestError::BadKey("the time zone is invalid".to_owned()));
        }
        let listed = statements.texts().get_key_value(name);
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
        let arguments = texts
            .into_iter()
            .enumerate()
            .map(|(index, text)| match derived {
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
        let is_canonical = (arguments.iter()).all(|it| !matches!(it.text, Some(Cow::Owned(_))));
        let key: Cow<'_, str> = if is_canonical {
            key.into()
        } else {
            let texts = arguments.iter().map(|it| it.text.as_deref());
            request_key(name, zone.as_deref(), interval_style, texts).into()
        };
        if key.len() > MAX_LONG_REQUEST_BYTES {
            return Err(RequestError::too_long(name, MAX_LONG_REQUEST_BYTES));
        }
        Ok(Self {
            name,
            sql,
            key,
            zone,
            interval_style,
            arguments,
            derived,
        })
    }

    /// Parses the request of a result at a node, which may have only its SHA-256.
    pub fn of_result(
        statements: &'a Statements,
        derivation: Option<&'a Derivation>,
        key: ResultKey<'a>,
    ) -> Result<Self, RequestError> {
        if !key.is_shortened() {
            return Self::parse(statements, derivation, key.request.as_bytes());
        }
        let unknown = || RequestError::BadKey("this node no longer has the arguments".to_owned());
        let text = statements
            .long_requests
            .get(key.request)
            .ok_or_else(unknown)?;
        let long = Request::parse(statements, derivation, text.as_bytes())?;
        let (name, sql) = statements
            .texts()
            .get_key_value(long.name)
            .ok_or_else(unknown)?;
        Ok(Self {
            name,
            sql,
            key: key.request.into(),
            zone: long.zone.map(|it| it.into_owned().into()),
            interval_style: long.interval_style,
            arguments: long
                .arguments
                .into_iter()
                .map(Argument::into_owned)
                .collect(),
            derived: derivation.and_then(|it| Some((it, it.statements.get(name)?.as_ref().ok()?))),
        })
    }

    /// Fails unless the request is valid in a read by name.
    pub fn require_plain(self) -> Result<Self, RequestError> {
        if self.key.len() > MAX_REQUEST_BYTES {
            Err(RequestError::too_long(self.name, MAX_REQUEST_BYTES))
        } else if self.has_own_settings() || self.arguments().any(|it| it.is_none()) {
            Err(RequestError::malformed())
        } else {
            Ok(self)
        }
    }

    /// Whether its load must change the settings of gcache's session.
    pub fn has_own_settings(&self) -> bool {
        self.zone.is_some() || self.interval_style.is_some()
    }

    /// The arguments in PostgreSQL's text format. `None` is NULL.
    pub fn arguments(&self) -> impl Iterator<Item = Option<&str>> {
        self.arguments
            .iter()
            .map(|argument| argument.text.as_deref())
    }

    /// The statement's analysis. `None` until the reader has analyzed it.
    pub fn derived(&self) -> Option<&'a Derived> {
        Some(self.derived?.1)
    }

    /// The ID in the statement's result keys, or `None` while it may not be cached. It changes with the statement's
    /// text or schema, also within a generation.
    pub fn id(&self) -> Option<u64> {
        let (derivation, _) = self.derived?;
        match &derivation.admissions {
            Some(admissions) => Some(admissions.get(self.name)?.id),
            None => Some(derivation.hash),
        }
    }

    /// Whether a result of this many rows can be an arbitrary choice among rows that sort equally.
    pub fn may_omit_ties(&self, rows: usize) -> bool {
        tokenize(self.sql).windows(2).any(|pair| {
            let index = pair[1]
                .text
                .strip_prefix('$')
                .and_then(|it| it.parse::<usize>().ok()?.checked_sub(1));
            let count = index
                .and_then(|index| self.arguments().nth(index)?)
                .unwrap_or(pair[1].text)
                .parse();
            pair[0].is("limit") && count == Ok(rows)
                || pair[0].is("offset") && count != Ok(0)
                || pair[0].is("fetch")
                || pair[0].is("distinct") && pair[1].is("on")
        })
    }

    /// `None` if the result must not be cached.
    pub fn version_keys(&self) -> Option<VersionKeys> {
        let (derivation, derived) = self.derived?;
        let admission = derivation.admission(self.name);
        let id = admission.map(|it| it.id).or_else(|| self.id())?;
        let mut typed = derived.parameters.iter().zip(self.arguments());
        if typed.any(|(parameter, text)| {
            (derived.parses_dates || parameter.element == ValueType::Other)
                && text.is_some_and(has_relative_date)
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
            let before = keys.len();
            if self.add_keys(dependency, binding, &mut keys).is_none() {
                admission?;
                keys.truncate(before);
                keys.push(version_key(dependency, [].into_iter()).into());
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Some(VersionKeys { id, keys })
    }

    /// The values that these parameters have together: one tuple, or one for each element if one of them is a list.
    pub fn tuples<'s>(
        &'s self,
        parameters: &'s [usize],
    ) -> impl ExactSizeIterator<Item = impl Iterator<Item = &'s str>> {
        static SCALAR: [String; 1] = [String::new()];
        let arguments = move || parameters.iter().map(move |index| &self.arguments[*index]);
        // No row equals NULL.
        let elements: &[String] = if arguments().any(|it| it.text.is_none()) {
            &[]
        } else {
            (arguments().find_map(|it| it.elements.as_deref())).unwrap_or(&SCALAR)
        };
        elements.iter().map(move |element| {
            arguments().filter_map(move |it| match it.elements {
                Some(_) => Some(&**element),
                None => it.text.as_deref(),
            })
        })
    }

    /// Adds the version keys of one binding. `None` if they are too many, or too long for the reader to invalidate.
    fn add_keys(
        &self,
        dependency: DependencyId,
        binding: &Binding,
        keys: &mut Vec<Bytes>,
    ) -> Option<()> {
        let tuples = self.tuples(&binding.parameters);
        (keys.len() + tuples.len() <= MAX_VERSIONS || tuples.len() <= 1).then_some(())?;
        for values in tuples {
            let key = version_key(dependency, values);
            (key.len() <= MAX_KEY_BYTES).then(|| keys.push(key.into()))?;
        }
        Some(())
    }
}
