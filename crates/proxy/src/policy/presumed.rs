//! Guesses a read's shape from earlier texts, at a fraction of the cost of computing it. Pure.
//!
//! Most reads are only relayed, and need their shape only for their timing and usage. A lookup never uses a guess.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::statement::{Read, Statement};
use gcache_types::sql_lexer::{Kind, tokenize};

/// The table starts over at these limits.
const MAX_ENTRIES: usize = 8_192;
const MAX_BYTES: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct PresumedShapes {
    /// By [`fingerprint`]. `None` if its texts have several shapes.
    shapes: HashMap<u64, Option<Arc<str>>, RandomState>,
    bytes: usize,
}

/// A hash of the tokens without the values of numbers and strings, and of the parameters' types.
fn fingerprint(sql: &str, types: &[u32]) -> u64 {
    let mut kept = Vec::with_capacity(2 * sql.len() + 4 * types.len());
    for token in tokenize(sql) {
        let is_value =
            token.kind == Kind::Literal || token.text.bytes().all(|it| it.is_ascii_digit());
        kept.extend_from_slice(if is_value { b"" } else { token.text.as_bytes() });
        kept.push(0);
    }
    kept.extend(types.iter().flat_map(|it| it.to_le_bytes()));
    xxh3_64(&kept)
}

impl PresumedShapes {
    /// Like [`Statement::classify`], for a text that usually runs once.
    pub(crate) fn classify(&mut self, sql: &[u8], types: Vec<u32>, now: Duration) -> Statement {
        let Some(text) = (str::from_utf8(sql).ok()).filter(|it| Statement::may_be_read(it)) else {
            return Statement::classify(sql, types, now);
        };
        let fingerprint = fingerprint(text, &types);
        if let Some(Some(shape)) = self.shapes.get(&fingerprint) {
            return Statement::Read(Arc::new(Read::presumed(
                text,
                types,
                Arc::clone(shape),
                now,
            )));
        }
        let statement = Statement::classify(sql, types, now);
        if let Statement::Read(read) = &statement {
            self.add(fingerprint, &read.shape);
        }
        statement
    }

    /// Takes the computed shape of a text with this fingerprint.
    fn add(&mut self, fingerprint: u64, shape: &Arc<str>) {
        if self.shapes.len() == MAX_ENTRIES || self.bytes > MAX_BYTES {
            *self = Self::default();
        }
        self.shapes.entry(fingerprint).or_insert_with(|| {
            self.bytes += shape.len();
            Some(Arc::clone(shape))
        });
    }

    /// The same read with its computed shape. `None` if the text is not a read after all.
    pub(crate) fn confirm(&mut self, read: &Arc<Read>) -> Option<Arc<Read>> {
        if !read.is_presumed {
            return Some(Arc::clone(read));
        }
        let exact =
            match Statement::classify(read.sql.as_bytes(), read.types.clone(), read.parsed_at()) {
                Statement::Read(exact) => Some(exact),
                _ => None,
            };
        // A wrong guess is not repeated for similar texts.
        if exact.as_ref().is_none_or(|it| it.shape != read.shape)
            && let Some(shape) = self.shapes.get_mut(&fingerprint(&read.sql, &read.types))
        {
            *shape = None;
        }
        exact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_used_until_a_text_has_another_shape() {
        let shapes = std::cell::RefCell::new(PresumedShapes::default());
        let confirm = |read: &Arc<Read>| shapes.borrow_mut().confirm(read);
        let read = |sql: &str| match shapes.borrow_mut().classify(
            sql.as_bytes(),
            Vec::new(),
            Duration::ZERO,
        ) {
            Statement::Read(read) => read,
            other => panic!("{other:?}"),
        };
        let first = read("SELECT a, b FROM t1 WHERE a = 1 AND b = 'x' ORDER BY 1");
        let same = read("SELECT a, b FROM t1 WHERE a = 22 AND b = 'yy' ORDER BY 1");
        assert!(same.is_presumed && confirm(&same).unwrap().shape == first.shape);
        assert!(!read("SELECT a, b FROM t2 WHERE a = 1 AND b = 'x' ORDER BY 1").is_presumed);
        let other = read("SELECT a, b FROM t1 WHERE a = 1 AND b = 'x' ORDER BY 2");
        assert!(other.is_presumed && confirm(&other).unwrap().shape != first.shape);
        assert!(!read(&first.sql).is_presumed);
    }
}
