//! Writes the old and the new version of a changed row for the row log. Pure.

use super::encoding::Encoding;
use super::relations::{Logged, Plan};
use super::row::{Operation, Row, Tuple, Value};

/// The distinct versions as JSON objects, with a comma between them. `None` if a value is unknown.
pub(super) fn versions(
    row: &Row,
    plan: &Plan,
    logged: &Logged,
    encoding: &Encoding,
) -> Option<String> {
    if row.operation != Operation::Insert && !logged.is_identity {
        return None;
    }
    let object = |tuple: &Tuple| {
        let fields = logged.columns.iter().map(|(column, name)| {
            let index = plan.captured.binary_search(column).ok()?;
            let value = match tuple.values.get(index)? {
                Value::Unchanged => row.old.values.get(index)?,
                value => value,
            };
            let text = match value {
                Value::Null => None,
                Value::Text(range) => Some(encoding.decode(&row.text[range.clone()])?),
                Value::Unchanged | Value::TooLong => return None,
            };
            Some(format!("{name}:{}", serde_json::to_string(&text).ok()?))
        });
        let fields: Vec<String> = fields.collect::<Option<_>>()?;
        (tuple.column_count.map(usize::from) == Some(plan.column_count))
            .then(|| format!("{{{}}}", fields.join(",")))
    };
    // An update without an old tuple has kept the replica identity.
    let tuples = [&row.old, &row.new].into_iter();
    let objects = tuples.filter(|it| it.column_count.is_some()).map(object);
    let mut objects: Vec<String> = objects.collect::<Option<_>>()?;
    objects.dedup();
    (!objects.is_empty()).then(|| objects.join(","))
}
