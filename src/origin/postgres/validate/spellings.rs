//! Detects groups in which several spellings of a text key read the same row.
//!
//! gcache compares keys byte by byte, so an invalidation removes only the spelling that it names. For a query this is a
//! heuristic: it recognizes the common ways to convert or collate the keys.

use postgres_types::Type;
use serde_json::Value;

use super::scans::scans;
use crate::cache::LoadError;
use crate::origin::Finding;
use crate::origin::postgres::error::of_catalog;
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::query::one_shot::Parameter;
use crate::origin::postgres::query::plan::Plan;
use crate::topology::model::group::Source;
use crate::topology::model::keys::KeyType;

/// Returns a warning if the group can cache one row under several keys. `explained` is its query plan as JSON.
///
/// # Errors
/// The system catalog cannot be read.
pub(super) async fn warning(
    connection: &Connection,
    source: &Source,
    plan: &Plan,
    explained: &str,
) -> Result<Option<Finding>, LoadError> {
    let cause = if !plan.is_exact {
        "the key column has a nondeterministic collation"
    } else if let Source::Query {
        statement,
        key_type: KeyType::Text,
    } = source
    {
        let conditions = KeyConditions::of(explained);
        if casts_keys(statement) || conditions.convert_key() {
            "the query casts the key or applies a function to it"
        } else if conditions
            .use_nondeterministic_column(connection, explained)
            .await?
        {
            "the query compares the key with a column that has a nondeterministic collation"
        } else {
            return Ok(None);
        }
    } else {
        return Ok(None);
    };
    Ok(Some(Finding::warning(format!(
        "{cause}, so different spellings of a key can match the same row, but an invalidation removes only the \
         spelling that it names; use one spelling in both readers and writers, or invalidate each"
    ))))
}

/// Whether the statement casts `$1` to a type other than text.
fn casts_keys(statement: &str) -> bool {
    const TEXT_TYPES: [&str; 3] = ["text", "varchar", "character varying"];
    let statement = statement.to_ascii_lowercase();
    statement.split("$1").skip(1).any(|rest| {
        let rest = rest.trim_start();
        let target = rest.strip_prefix("::").or(rest.strip_prefix("as "));
        target.is_some_and(|target| {
            !TEXT_TYPES
                .iter()
                .any(|text| target.trim_start().starts_with(text))
        })
    })
}

/// How a query plan prints the array with the sample key.
const SAMPLE: &str = "{\"\"}";

/// The conditions of a query plan that refer to the keys.
#[derive(Default)]
struct KeyConditions {
    /// The column of each `unnest($1)`, as `alias.name`.
    keys: Vec<String>,
    conditions: Vec<String>,
}

impl KeyConditions {
    fn of(explained: &str) -> Self {
        let plan: Value = serde_json::from_str(explained).unwrap_or_default();
        let (mut found, mut nodes) = (Self::default(), vec![&plan[0]["Plan"]]);
        while let Some(node) = nodes.pop() {
            nodes.extend(node["Plans"].as_array().into_iter().flatten());
            // The argument is the sample key, or a reference to the subquery that hides it.
            let call = node["Function Call"].as_str().unwrap_or_default();
            if call.starts_with("unnest(")
                && [SAMPLE, "$", "InitPlan"]
                    .iter()
                    .any(|keys| call.contains(keys))
            {
                let columns = node["Output"].as_array().into_iter().flatten();
                found
                    .keys
                    .extend(columns.filter_map(Value::as_str).map(str::to_owned));
            }
            for (name, value) in node.as_object().into_iter().flatten() {
                if name.ends_with("Cond") || name.ends_with("Filter") {
                    found.conditions.extend(value.as_str().map(str::to_owned));
                }
            }
        }
        let Self { keys, conditions } = &mut found;
        conditions.retain(|condition| {
            condition.contains(SAMPLE) || keys.iter().any(|key| condition.contains(key))
        });
        found
    }

    /// Whether a key is the operand of a cast, printed as `(k.k)::type`, or the first argument of a function.
    fn convert_key(&self) -> bool {
        let mut operands = self
            .keys
            .iter()
            .flat_map(|key| [format!("({key})"), format!("({key},")]);
        operands.any(|operand| {
            self.conditions
                .iter()
                .any(|condition| condition.contains(&operand))
        })
    }

    /// Whether a condition names a column of a scanned table whose collation is nondeterministic.
    async fn use_nondeterministic_column(
        &self,
        connection: &Connection,
        explained: &str,
    ) -> Result<bool, LoadError> {
        // Servers before version 12 have no collisdeterministic.
        const TEXT: &str = "SELECT pg_catalog.quote_ident(a.attname) FROM unnest($1, $2) AS t (s, r) \
             JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
             JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r \
             JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid \
             JOIN pg_catalog.pg_collation o ON o.oid = a.attcollation \
             WHERE NOT (pg_catalog.to_jsonb(o) ->> 'collisdeterministic')::bool";
        if self.conditions.is_empty() {
            return Ok(false);
        }
        let scans = scans(explained);
        let names = scans
            .iter()
            .map(|scan| (scan.schema.as_str(), scan.table.as_str()));
        let (schemas, tables): (Vec<&str>, Vec<&str>) = names.unzip();
        let parameters: [Parameter<'_>; 2] =
            [(&schemas, Type::TEXT_ARRAY), (&tables, Type::TEXT_ARRAY)];
        let columns = connection.rows(TEXT, &parameters).await;
        let columns = columns.map_err(|error| of_catalog(&error))?;
        Ok(columns.iter().any(|column| self.name_column(column.get(0))))
    }

    fn name_column(&self, column: &str) -> bool {
        let mut references = [' ', ')'].into_iter().map(|end| format!(".{column}{end}"));
        references.any(|reference| {
            self.conditions
                .iter()
                .any(|condition| condition.contains(&reference))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn join(call: &str, condition: &str) -> KeyConditions {
        let keys = json!({"Function Call": call, "Output": ["k.k"]});
        let table = json!({"Index Cond": condition, "Filter": "(lower(t.v) = 'x'::text)"});
        KeyConditions::of(&json!([{"Plan": {"Plans": [keys, table]}}]).to_string())
    }

    #[test]
    fn a_cast_of_the_keys_counts_unless_it_is_to_text() {
        assert!(casts_keys("n = ANY($1::numeric[])") && casts_keys("CAST($1 AS citext[])"));
        assert!(!casts_keys("k = ANY($1 :: TEXT[])") && !casts_keys("unnest($1) AS k"));
    }

    #[test]
    fn only_conditions_on_the_keys_count() {
        const KEYS: &str = "unnest('{\"\"}'::text[])";
        assert!(join(KEYS, "(t.n = (k.k)::numeric)").convert_key());
        assert!(join("unnest($0)", "(t.name = lower(k.k))").convert_key());
        assert!(!join("unnest(t.tags)", "(t.name = lower(k.k))").convert_key());
        let plain = join(KEYS, "(t.name = k.k)");
        assert!(!plain.convert_key() && plain.name_column("name"));
        assert!(!plain.name_column("v") && !plain.name_column("nam"));
    }
}
