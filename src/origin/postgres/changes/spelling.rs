//! Chooses the conversion from a column's output in the replication stream to its key. Pure.

use crate::changes::rules::Spelling;
use crate::origin::postgres::query::key_column::{BaseType, KeyColumn, SUPPORTED};

/// The conversion to the keys that a table group has for a column of this type.
///
/// # Errors
/// The reason, if the type cannot be a key.
pub(super) fn spelling_of(base: &BaseType<'_>) -> Result<Spelling, String> {
    match KeyColumn::of(base) {
        Some(KeyColumn::BuiltIn(format)) => Ok(Spelling::of(format)),
        // A table group serves only the stored spelling.
        Some(KeyColumn::Citext { .. } | KeyColumn::Enum) => Ok(Spelling::Verbatim),
        None => Err(format!(
            "type {} is not supported; keys must be {SUPPORTED}",
            base.name
        )),
    }
}
