//! Writes the old and the new version of a changed row for the logs of rows and of keys. Pure.

use std::borrow::Cow;

use super::encoding::Encoding;
use super::keys::is_unaffected;
use super::relations::{Logged, LoggedKey, Plan};
use super::row::{Operation, Row, Tuple, Value};
use gcache_sql::dependencies::key_plan::{KeyDigest, KeyEvent};

/// The stream lacks a value.
struct Unknown;

/// A changed row of a table with this plan.
pub(super) struct Change<'a> {
    pub(super) row: &'a Row,
    pub(super) plan: &'a Plan,
    pub(super) encoding: &'a Encoding,
}

impl<'a> Change<'a> {
    /// The distinct versions as JSON objects, each followed by a comma. `None` if a value is unknown.
    pub(super) fn versions(&self, logged: &Logged) -> Option<Vec<u8>> {
        if self.row.operation != Operation::Insert && !logged.is_identity {
            return None;
        }
        let object = |tuple: &Tuple| {
            let fields = logged.columns.iter().map(|(column, name)| {
                let text = self.text(tuple, *column).ok()?;
                Some(format!("{name}:{}", serde_json::to_string(&text).ok()?))
            });
            let fields: Vec<String> = fields.collect::<Option<_>>()?;
            Some(format!("{{{}}},", fields.join(",")))
        };
        // An update without an old tuple has kept the replica identity.
        let tuples = [&self.row.old, &self.row.new].into_iter();
        let objects = tuples.filter(|it| it.column_count.is_some()).map(object);
        let mut objects: Vec<String> = objects.collect::<Option<_>>()?;
        objects.dedup();
        (!objects.is_empty()).then(|| objects.concat().into_bytes())
    }

    /// The hashes of the old and new values of these keys, and of their events.
    pub(super) fn key_hashes(&self, keys: &[LoggedKey]) -> Vec<u8> {
        let mut hashes = Vec::new();
        let mut add = |digest: KeyDigest| hashes.extend(digest.0.to_le_bytes());
        for key in keys {
            if is_unaffected(self.row, self.plan, key.guard.as_deref()) {
                continue;
            }
            let versions = self.key_versions(key);
            if matches!(versions, Ok([None, _])) && self.row.operation != Operation::Insert {
                add(key.digest.of_event(KeyEvent::Null));
            }
            match versions {
                Ok([old, new]) if old == new => new.into_iter().for_each(&mut add),
                Ok([old, new]) => {
                    for (version, event) in [(old, KeyEvent::Removed), (new, KeyEvent::Added)] {
                        if let Some(digest) = version {
                            add(digest);
                            add(key.digest.of_event(event));
                        }
                    }
                }
                Err(Unknown) => add(key.digest.of_event(KeyEvent::Unknown)),
            }
        }
        hashes
    }

    /// The old and the new key. Each is `None` if there is no such version, or it contains NULL.
    fn key_versions(&self, key: &LoggedKey) -> Result<[Option<KeyDigest>; 2], Unknown> {
        let (row, columns) = (self.row, key.columns.as_ref().ok_or(Unknown)?);
        // The decoder may have skipped the tuples, because this needs none of their columns.
        if columns.is_empty() {
            return Ok([Some(key.digest); 2]);
        }
        let of = |tuple: &Tuple| {
            columns.iter().try_fold(Some(key.digest), |digest, column| {
                let text = self.text(tuple, *column)?;
                Ok(digest.zip(text).map(|(digest, text)| digest.with(&text)))
            })
        };
        Ok(match row.operation {
            Operation::Insert => [None, of(&row.new)?],
            _ if !key.is_identity => return Err(Unknown),
            Operation::Delete => [of(&row.old)?, None],
            Operation::Update if row.old.column_count.is_none() => [of(&row.new)?; 2],
            Operation::Update => [of(&row.old)?, of(&row.new)?],
        })
    }

    /// The text output of a captured column, or `None` for NULL.
    fn text(&self, tuple: &Tuple, column: u16) -> Result<Option<Cow<'a, str>>, Unknown> {
        let index = (self.plan.captured.binary_search(&column)).map_err(|_| Unknown)?;
        let is_whole = tuple.column_count.map(usize::from) == Some(self.plan.column_count);
        let value = match tuple.values.get(index).filter(|_| is_whole) {
            Some(Value::Unchanged) => self.row.old.values.get(index),
            value => value,
        };
        match value {
            Some(Value::Null) => Ok(None),
            Some(Value::Text(range)) => {
                let text = self.encoding.decode(&self.row.text[range.clone()]);
                text.map(Some).ok_or(Unknown)
            }
            Some(Value::Unchanged | Value::TooLong) | None => Err(Unknown),
        }
    }
}
