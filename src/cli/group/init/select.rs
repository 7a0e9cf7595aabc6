//! Resolves the table names that a user typed, and orders tables by their read statistics. Pure.

use std::cmp::Reverse;

use gcache_postgres::catalog::Table;
use gcache_types::sql_names::TableName;

/// The minimum similarity, from 0 to 1, at which a table is suggested for an unknown name.
const MIN_SIMILARITY: f64 = 0.6;

/// Splits a list at the commas outside double quotes, and drops empty items.
pub(super) fn split_list(list: &str) -> impl Iterator<Item = String> {
    let mut is_quoted = false;
    let items = list.split(move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    let items = items.map(str::trim).filter(|item| !item.is_empty());
    items.map(str::to_owned)
}

/// Returns the indexes of the tables in `names`, or of all tables if `names` is empty, most-read first. A non-empty
/// `schemas` restricts the selection to those schemas.
///
/// # Errors
/// One line for each name that is unknown or ambiguous.
pub(in crate::cli) fn select(
    tables: &[Table],
    names: &[String],
    schemas: &[String],
) -> Result<Vec<usize>, String> {
    let has_tables = |schema: &String| tables.iter().any(|table| table.schema == *schema);
    if let Some(schema) = schemas.iter().find(|schema| !has_tables(schema)) {
        return Err(format!("schema {schema:?} does not exist or has no tables"));
    }
    let mut selected: Vec<usize> = (0..tables.len()).collect();
    selected.retain(|index| schemas.is_empty() || schemas.contains(&tables[*index].schema));
    if !names.is_empty() {
        let results: Vec<_> = names
            .iter()
            .map(|name| find(tables, &selected, name))
            .collect();
        let errors: Vec<_> = results
            .iter()
            .filter_map(|result| result.clone().err())
            .collect();
        if !errors.is_empty() {
            return Err(errors.join("\n"));
        }
        selected = results.into_iter().flatten().collect();
    }
    selected.sort_by_key(|index| {
        let table = &tables[*index];
        (Reverse(table.scans), &table.schema, &table.name)
    });
    selected.dedup();
    Ok(selected)
}

/// Finds a table by its exact name, or else ignoring case. The `search_path` decides between schemas.
fn find(tables: &[Table], candidates: &[usize], text: &str) -> Result<usize, String> {
    let requested = TableName::parse_or_literal(text);
    let tests: [fn(&str, &str) -> bool; 2] = [|a, b| a == b, |a, b| a.eq_ignore_ascii_case(b)];
    for is_same in tests {
        let is_match = |table: &Table| {
            let schema = requested.schema.as_ref();
            is_same(&table.name, &requested.name)
                && schema.is_none_or(|schema| is_same(&table.schema, schema))
        };
        let mut matches = candidates.to_vec();
        matches.retain(|index| is_match(&tables[*index]));
        if matches.iter().any(|index| tables[*index].is_visible) {
            matches.retain(|index| tables[*index].is_visible);
        }
        match matches[..] {
            [] => {}
            [only] => return Ok(only),
            [first, second, ..] => {
                let [first, second] = [first, second].map(|index| tables[index].qualified_name());
                return Err(format!(
                    "table {text:?} is ambiguous: write its full name, such as {first} or {second}"
                ));
            }
        }
    }
    let similarity = |table: &Table| {
        let similarity_to = |name: &str| strsim::normalized_damerau_levenshtein(&table.name, name);
        similarity_to(&requested.name).max(similarity_to(text))
    };
    // Of equally similar names, prefer the schema that was typed, or else the one on the `search_path`.
    let schema_rank = |table: &Table| {
        let typed = requested.schema.as_ref();
        let distance = typed.map(|schema| strsim::damerau_levenshtein(&table.schema, schema));
        (Reverse(distance), table.is_visible)
    };
    // Edit distance has quadratic cost, and no valid name is longer than 128 bytes.
    let comparable = candidates.iter().filter(|_| text.len() <= 128);
    let scored = comparable.map(|index| (similarity(&tables[*index]), &tables[*index]));
    let nearest = scored.max_by(|a, b| {
        let by_name = a.0.total_cmp(&b.0);
        by_name.then_with(|| schema_rank(a.1).cmp(&schema_rank(b.1)))
    });
    Err(
        match nearest.filter(|candidate| candidate.0 >= MIN_SIMILARITY) {
            Some((_, table)) => {
                let name = table.qualified_name();
                format!("table {text:?} does not exist; did you mean {name}?")
            }
            None => format!("table {text:?} does not exist"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables() -> Vec<Table> {
        let rows = [
            ("public", "users", 1),
            ("audit", "users", 9),
            ("public", "Orders", 5),
            ("a", "log", 0),
            ("b", "log", 0),
            ("public", "x.y", 0),
        ];
        let tables = rows.map(|(schema, name, scans)| Table {
            schema: schema.into(),
            name: name.into(),
            scans,
            is_visible: schema == "public",
            ..Table::default()
        });
        tables.into()
    }

    fn select_list(list: &str) -> Result<Vec<usize>, String> {
        select(&tables(), &split_list(list).collect::<Vec<_>>(), &[])
    }

    #[test]
    fn tables_are_found_as_typed_and_ordered_by_scans() {
        assert_eq!(select_list(""), Ok(vec![1, 2, 0, 3, 4, 5]));
        assert_eq!(
            select_list("users, orders,audit.users,users,"),
            Ok(vec![1, 2, 0])
        );
        assert_eq!(select_list("\"x.y\""), Ok(vec![5]));
        let audit = select(&tables(), &["users".into()], &["audit".into()]);
        assert_eq!(audit, Ok(vec![1]));
    }

    #[test]
    fn an_unknown_or_ambiguous_name_is_explained() {
        for (list, expected) in [
            ("Ordres", "did you mean public.Orders?"),
            ("x.y", "did you mean public.\"x.y\"?"),
            ("log", "such as a.log or b.log"),
            ("\"a,b\"", "does not exist"),
        ] {
            let error = select_list(list).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
