//! Writes the fields of a generated group that depend on its table and key. Pure.

use super::foreign_key::Lookup;
use super::toml_text::{array_field, field, string};
use gcache_postgres::catalog::{Column, Table};
use gcache_types::keys::KeyType;
use gcache_types::sql_names::spelling;

fn spellings<'c>(columns: &'c [&Column]) -> impl Iterator<Item = String> + 'c {
    columns.iter().map(|column| spelling(&column.name))
}

/// The source fields of a group that serves one row per key.
pub(super) fn row_source(table: &Table, key: &[&Column], columns: Option<&[&Column]>) -> String {
    let mut uuids = key.to_vec();
    uuids.retain(|column| column.builtin_type() == Some("uuid"));
    let mut text = field("table", &table.qualified_name().to_string());
    if let [only] = key {
        text += &field("key_column", &spelling(&only.name));
        if !uuids.is_empty() {
            text += &field("key_type", KeyType::Uuid.name());
        }
    } else {
        text += &array_field("key_columns", spellings(key));
        if !uuids.is_empty() {
            text += &array_field("uuid_columns", spellings(&uuids));
        }
    }
    text += &field("value", "row");
    text.extend(columns.map(|columns| array_field("columns", spellings(columns))));
    text
}

/// The source fields of a group that serves all rows of a foreign key.
pub(super) fn array_source(lookup: &Lookup<'_>) -> String {
    let key_type = lookup.native_type().unwrap_or(KeyType::Text);
    field("query", &lookup.query())
        + &field("key_type", key_type.name())
        + &field("content_type", "application/json")
}

/// The `follow` field of a group whose query reads only `table`, by `key`.
pub(super) fn follow_list(table: &Table, key: &Column) -> String {
    format!(
        "follow = [{{ table = {}, columns = [{}] }}]\n",
        string(&table.qualified_name().to_string()),
        string(&spelling(&key.name))
    )
}
