//! Builds the old and the new key of a changed row. Pure.

use std::borrow::Cow;

use bytes::Bytes;

use super::encoding::Encoding;
use super::relations::{Columns, Part, Plan};
use super::row::{Operation, Row, Tuple, Value};
use crate::changes::rules::{DependencyId, KeyConversion};
use gcache_sql::model::keys::version_key;
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::keys::joined;

/// The row may affect a cached key that cannot be determined.
pub(super) struct Undecodable;

/// The distinct keys, or mapping inputs, of a row's old and new version.
pub(super) fn from_row(
    row: &Row,
    plan: &Plan,
    columns: &Columns,
    encoding: &Encoding,
) -> Result<[Option<Bytes>; 2], Undecodable> {
    // The decoder may have skipped the tuples, because this needs none of their columns.
    if let (Some(dependency), []) = (columns.dependency, &columns.parts[..]) {
        return Ok([None, version(dependency, &[])]);
    }
    let is_lost = |part: &Part| {
        part.may_lose_default
            && plan
                .captured
                .binary_search(&part.column)
                .is_ok_and(|index| row.old.values.get(index) == Some(&Value::Null))
    };
    if row.operation != Operation::Insert
        && (!columns.is_identity || columns.parts.iter().any(is_lost))
    {
        return Err(Undecodable);
    }
    let builder = KeyBuilder {
        row,
        plan,
        columns,
        encoding,
    };
    let (old, new) = (builder.key(&row.old)?, builder.key(&row.new)?);
    Ok([old.filter(|old| Some(old) != new.as_ref()), new])
}

/// Whether the row is an update that provably keeps the values of all compared columns.
pub(super) fn is_unaffected(row: &Row, plan: &Plan, compared: Option<&[u16]>) -> bool {
    let Some(compared) = compared.filter(|_| row.operation == Operation::Update) else {
        return false;
    };
    let is_whole = |tuple: &Tuple| tuple.column_count.map(usize::from) == Some(plan.column_count);
    let is_kept = |column: &u16| {
        // Without an old tuple, the replica identity is unchanged.
        if row.old.column_count.is_none() {
            return true;
        }
        let index = plan.captured.binary_search(column).ok();
        match [&row.old, &row.new].map(|tuple| tuple.values.get(index?).filter(|_| is_whole(tuple)))
        {
            [Some(old), Some(new)] => row.is_kept(old, new),
            _ => false,
        }
    };
    compared.iter().all(is_kept)
}

fn version(dependency: DependencyId, values: &[Cow<'_, str>]) -> Option<Bytes> {
    let key = version_key(dependency, values.iter().map(|value| &**value));
    (key.len() <= MAX_KEY_BYTES).then(|| Bytes::copy_from_slice(&key))
}

struct KeyBuilder<'a> {
    row: &'a Row,
    plan: &'a Plan,
    columns: &'a Columns,
    encoding: &'a Encoding,
}

impl<'a> KeyBuilder<'a> {
    /// The key of one version; `None` if there is no such version, or no client can request its key.
    fn key(&self, tuple: &Tuple) -> Result<Option<Bytes>, Undecodable> {
        match tuple.column_count {
            None => return Ok(None),
            Some(count) if usize::from(count) != self.plan.column_count => return Err(Undecodable),
            Some(_) => {}
        }
        let key = if let ([part], None) = (&self.columns.parts[..], self.columns.dependency) {
            self.part(tuple, part)?
        } else {
            let parts = self.columns.parts.iter().map(|part| self.part(tuple, part));
            let parts = parts.collect::<Result<Option<Vec<_>>, _>>()?;
            if let Some(dependency) = self.columns.dependency {
                return Ok(parts.and_then(|parts| version(dependency, &parts)));
            }
            parts.map(|parts| joined(parts.iter().map(|part| &**part)).into())
        };
        let is_input = self.columns.mapping.is_some();
        let key = key.filter(|key| is_input || (1..=MAX_KEY_BYTES).contains(&key.len()));
        // Copy the key to drop spare capacity, which would not count toward the memory limit.
        Ok(key.map(|key| Bytes::copy_from_slice(key.as_bytes())))
    }

    fn part(&self, tuple: &Tuple, part: &Part) -> Result<Option<Cow<'a, str>>, Undecodable> {
        let index = self.plan.captured.binary_search(&part.column);
        let index = index.map_err(|_| Undecodable)?;
        let value = match tuple.values.get(index) {
            // PostgreSQL logs the old tuple whenever a column of the replica identity is TOASTed.
            Some(Value::Unchanged) => self.row.old.values.get(index),
            value => value,
        };
        // Keys are short UTF-8 strings, so other values are never cached. A mapping could still derive keys from them.
        let is_key = self.columns.mapping.is_none();
        match value {
            Some(Value::Null) => Ok(None),
            Some(Value::Text(range)) => match self.encoding.decode(&self.row.text[range.clone()]) {
                Some(Cow::Borrowed(text)) => {
                    part.spelling.convert(text).map(Some).ok_or(Undecodable)
                }
                Some(Cow::Owned(text)) => {
                    let key = part.spelling.convert(&text).ok_or(Undecodable)?;
                    Ok(Some(key.into_owned().into()))
                }
                None if is_key => Ok(None),
                None => Err(Undecodable),
            },
            // Other conversions remove padding, which can shorten the value to a valid key.
            Some(Value::TooLong) if is_key && part.spelling == KeyConversion::Verbatim => Ok(None),
            Some(Value::TooLong | Value::Unchanged) | None => Err(Undecodable),
        }
    }
}
