//! Finds in a read's syntax tree every name on which its determinism depends. Pure.
//!
//! It walks the tree as JSON, so that it can miss no child. A node that is not listed here makes the read uncached.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::protobuf::AExprKind;
use serde_json::Value;

use super::columns::{Columns, References};
use super::reason::Reason;
use crate::stack::with_large_stack;
use gcache_types::sql_names::TableName;

const NODES: &str = "SelectStmt ResTarget ColumnRef AStar String List AConst ParamRef RangeVar RangeSubselect \
    RangeFunction JoinExpr CommonTableExpr TypeCast AExpr BoolExpr FuncCall NamedArgExpr SubLink SortBy WindowDef RowExpr \
    CoalesceExpr MinMaxExpr GroupingSet GroupingFunc AArrayExpr AIndirection AIndices NullTest BooleanTest CaseExpr \
    CaseWhen CollateClause Integer";

/// They change without a change of the row.
const SYSTEM_COLUMNS: &str = "ctid xmin xmax cmin cmax";

/// Sorting, grouping, `BETWEEN` and others use these without naming them.
const COMPARISONS: &str = "= <> < > <= >=";

/// Their results depend on no setting.
const PLAIN_OPERATORS: &str = "= <> < > <= >= ~~ !~~ ~~* !~~* + - * BETWEEN";
const PLAIN_FUNCTIONS: &str = "count sum min max lower upper";

/// Their input evaluates words such as `now`.
const TEMPORAL_TYPES: &str = "date time timestamp timestamptz daterange tsrange tstzrange datemultirange tsmultirange tstzmultirange";

/// These return neither text nor a time of day.
const TEMPORAL_FUNCTIONS: &str = "date date_bin date_trunc daterange generate_series make_date make_timestamp \
    make_timestamptz timezone to_date to_timestamp tsrange tstzrange";

const MAX_NAMES: usize = 512;

#[derive(Debug, Default, Hash)]
pub(super) struct Syntax {
    /// As SQL, each with whether it may be a common table expression instead.
    pub(super) tables: BTreeMap<String, bool>,
    pub(super) schemas: BTreeSet<String>,
    pub(super) functions: BTreeSet<String>,
    /// The last parts of qualified columns. `t.f` can call the function `f`.
    pub(super) fields: BTreeSet<String>,
    /// Whether `t` can be another value than a row.
    pub(super) has_scalar_fields: bool,
    pub(super) operators: BTreeSet<String>,
    pub(super) types: BTreeSet<String>,
    /// The types that the client has declared for its parameters.
    pub(super) declared: BTreeSet<u32>,
    /// The columns that it converts to a date or a time, each with whether the statement defines such a column itself.
    pub(super) temporal: BTreeMap<String, bool>,
    /// Whether the server reads a value from a string or a parameter.
    pub(super) has_values: bool,
    /// Whether such a value can be an array without a column or a cast of that type.
    pub(super) has_arrays: bool,
    pub(super) compares_with_null: bool,
    /// Whether it has more than plain operators and functions.
    pub(super) computes: bool,
    /// Whether it uses a collation or a text search configuration.
    pub(super) uses_other_objects: bool,
    pub(super) columns: Columns,
}

impl Syntax {
    pub(super) fn of(sql: &str, declared: &[u32]) -> Result<Self, Reason> {
        with_large_stack(|| analyze(sql, declared)).unwrap_or(Err(Reason::Size))
    }

    pub(super) fn bytes(&self) -> usize {
        let sets = [&self.functions, &self.fields, &self.operators, &self.types];
        64 * (self.tables.len()
            + self.columns.names().count()
            + sets.iter().map(|it| it.len()).sum::<usize>())
    }
}

fn analyze(sql: &str, declared: &[u32]) -> Result<Syntax, Reason> {
    let tree = pg_query::parse(sql, 0).map_err(|_| Reason::Syntax)?;
    let [statement] = &tree.protobuf.stmts[..] else {
        return Err(Reason::Syntax);
    };
    let tree = serde_json::to_value(statement).map_err(|_| Reason::Syntax)?;
    let mut walker = Walker::default();
    walker.walk(&tree)?;
    walker.check_conversions()?;
    let mut found = walker.found;
    if !walker.has_set_operation {
        found.columns = walker.references.columns(node(&tree["stmt"]).1);
    }
    // `f.date` is a cast if `f` is a function's text.
    if found.has_scalar_fields && found.fields.iter().any(|it| is_listed(TEMPORAL_TYPES, it)) {
        return Err(Reason::Clock);
    }
    for (schema, name) in walker.tables {
        let may_be_common = schema.is_empty() && walker.common_tables.contains(name);
        found
            .schemas
            .extend((!schema.is_empty()).then(|| schema.into()));
        found.tables.insert(table_sql(schema, name), may_be_common);
    }
    found.schemas.remove("pg_catalog");
    found.declared.extend(declared);
    found
        .operators
        .extend(COMPARISONS.split(' ').map(Into::into));
    // A column of a user's table cannot have such a name.
    if found.fields.iter().any(|it| is_listed(SYSTEM_COLUMNS, it)) {
        Err(Reason::Syntax)
    } else if found.tables.is_empty() {
        Err(Reason::NoTable)
    } else if found.tables.len() + found.functions.len() > MAX_NAMES {
        Err(Reason::Size)
    } else {
        Ok(found)
    }
}

pub(super) fn table_sql(schema: &str, name: &str) -> String {
    let (schema, name) = ((!schema.is_empty()).then(|| schema.into()), name.into());
    TableName { schema, name }.sql()
}

pub(super) fn is_listed(list: &str, name: &str) -> bool {
    list.split_ascii_whitespace().any(|it| it == name)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The kind and the fields of a node.
pub(super) fn node(value: &Value) -> (&str, &Value) {
    let entry = value["node"].as_object().and_then(|it| it.iter().next());
    entry.map_or(("", &Value::Null), |(kind, fields)| (kind, fields))
}

pub(super) fn string(value: &Value) -> &str {
    text(&node(value).1["sval"])
}

/// The last part of a qualified name. It is empty for `*`.
pub(super) fn last(parts: &Value) -> &str {
    items(parts).last().map_or("", string)
}

#[derive(Default)]
struct Walker<'a> {
    found: Syntax,
    tables: Vec<(&'a str, &'a str)>,
    common_tables: BTreeSet<&'a str>,
    /// The expressions that must be neither text nor a time of day.
    converted: Vec<&'a Value>,
    /// The columns that the statement defines. Null stands for an unknown expression.
    definitions: Vec<(&'a str, &'a Value)>,
    /// Its other branches define a column without naming it.
    has_set_operation: bool,
    references: References<'a>,
}

impl<'a> Walker<'a> {
    fn walk(&mut self, value: &'a Value) -> Result<(), Reason> {
        items(value).iter().try_for_each(|it| self.walk(it))?;
        for (key, child) in value.as_object().into_iter().flatten() {
            match key.as_str() {
                "into_clause" if !child.is_null() => return Err(Reason::Effect),
                "InsertStmt" | "UpdateStmt" | "DeleteStmt" | "MergeStmt" | "LockingClause" => {
                    return Err(Reason::Effect);
                }
                "SqlvalueFunction" => return Err(Reason::Function),
                "AConst" => self.found.has_values |= !child["val"]["Sval"].is_null(),
                "colnames" | "aliascolnames" => {
                    let names = items(child).iter().map(|it| (string(it), &Value::Null));
                    self.definitions.extend(names);
                }
                "oper_name" | "use_op" if !items(child).is_empty() => self.operator(child),
                kind if kind.starts_with(|it: char| it.is_ascii_uppercase()) => {
                    is_listed(NODES, kind).then_some(()).ok_or(Reason::Syntax)?;
                    self.visit(kind, child);
                    self.references.visit(kind, child);
                    self.walk(child)?;
                }
                _ => self.walk(child)?,
            }
        }
        Ok(())
    }

    /// Returns the last part of a name.
    fn name(&mut self, parts: &'a Value) -> &'a str {
        if let [.., schema, _] = items(parts) {
            self.found.schemas.insert(string(schema).into());
        }
        last(parts)
    }

    fn operator(&mut self, parts: &'a Value) {
        let name = self.name(parts);
        self.found.computes |= !is_listed(PLAIN_OPERATORS, name);
        self.found.uses_other_objects |= name.starts_with("@@");
        self.found.operators.insert(name.into());
    }

    fn visit(&mut self, kind: &str, fields: &'a Value) {
        match kind {
            "RangeVar" => {
                (self.tables).push((text(&fields["schemaname"]), text(&fields["relname"])))
            }
            "CommonTableExpr" => drop(self.common_tables.insert(text(&fields["ctename"]))),
            "SelectStmt" => self.has_set_operation |= !fields["larg"].is_null(),
            "ParamRef" => self.found.has_values = true,
            "AArrayExpr" => self.found.has_arrays = true,
            "ColumnRef" => {
                let name = last(&fields["fields"]);
                if items(&fields["fields"]).len() > 1 || is_listed(SYSTEM_COLUMNS, name) {
                    self.found.fields.insert(name.into());
                }
            }
            "AIndirection" => {
                let names = items(&fields["indirection"]).iter().map(string);
                if names.clone().any(|it| is_listed(TEMPORAL_TYPES, it)) {
                    self.converted.push(&Value::Null);
                }
                self.found.functions.extend(names.map(Into::into));
                self.found.computes = true;
            }
            "RangeFunction" => {
                let call = match items(&fields["functions"]) {
                    [function] => &node(function).1["items"][0],
                    _ => &Value::Null,
                };
                (self.definitions).push((text(&fields["alias"]["aliasname"]), call));
                self.found.has_scalar_fields = true;
            }
            "ResTarget" => self.target(text(&fields["name"]), &fields["val"]),
            "AExpr" => {
                let is_null = |side| node(&fields[side]).1["isnull"] == true;
                self.found.compares_with_null |= is_null("lexpr") || is_null("rexpr");
                let kinds = [AExprKind::AexprOpAny, AExprKind::AexprOpAll];
                self.found.has_arrays |= kinds.iter().any(|it| fields["kind"] == *it as i32);
                self.operator(&fields["name"]);
            }
            "CollateClause" => {
                self.name(&fields["collname"]);
                self.found.uses_other_objects = true;
            }
            "TypeCast" => {
                let name = self.name(&fields["type_name"]["names"]);
                self.found.types.insert(name.into());
                self.found.has_arrays |= !items(&fields["type_name"]["array_bounds"]).is_empty();
                if is_listed(TEMPORAL_TYPES, name.trim_start_matches('_')) {
                    self.converted.push(&fields["arg"]);
                }
            }
            "FuncCall" => self.call(fields),
            _ => {}
        }
    }

    fn call(&mut self, call: &'a Value) {
        let (name, arguments) = (self.name(&call["funcname"]), items(&call["args"]));
        self.found.computes |= !is_listed(PLAIN_FUNCTIONS, name);
        self.found.functions.insert(name.into());
        // The offset of a time of day depends on the current date.
        if name == "timezone" || arguments.len() == 1 && is_listed(TEMPORAL_TYPES, name) {
            self.converted.extend(arguments.last());
        }
    }

    fn target(&mut self, mut name: &'a str, value: &'a Value) {
        let mut inner = node(value);
        // A cast keeps the name of its column.
        while name.is_empty() && inner.0 == "TypeCast" {
            inner = node(&inner.1["arg"]);
            name = last(&inner.1["fields"]);
        }
        self.definitions.push((name, value));
    }

    /// Stored text such as `today` would make a conversion read the clock.
    fn check_conversions(&mut self) -> Result<(), Reason> {
        while let Some(value) = self.converted.pop() {
            let (kind, fields) = node(value);
            let function = last(&fields["funcname"]);
            let cast = last(&fields["type_name"]["names"]);
            match kind {
                "AConst" | "ParamRef" => {}
                "FuncCall" if is_listed(TEMPORAL_FUNCTIONS, function) => {}
                "TypeCast" if is_listed("date interval timestamp timestamptz", cast) => {}
                "FuncCall" if is_listed("min max", function) => {
                    self.converted.extend(items(&fields["args"]))
                }
                "CoalesceExpr" | "MinMaxExpr" => self.converted.extend(items(&fields["args"])),
                "AArrayExpr" => self.converted.extend(items(&fields["elements"])),
                "AExpr" if is_listed("+ - *", last(&fields["name"])) => {
                    let operands = [&fields["lexpr"], &fields["rexpr"]];
                    (self.converted).extend(operands.into_iter().filter(|it| !it.is_null()));
                }
                "ColumnRef" if self.found.temporal.contains_key(last(&fields["fields"])) => {}
                "ColumnRef" => {
                    let (name, count) = (last(&fields["fields"]), self.converted.len());
                    let definitions = self.definitions.iter().filter(|it| it.0 == name);
                    self.converted.extend(definitions.map(|it| it.1));
                    let is_defined = self.converted.len() > count;
                    if is_defined && self.has_set_operation {
                        return Err(Reason::Clock);
                    }
                    self.found.temporal.insert(name.into(), is_defined);
                }
                _ => return Err(Reason::Clock),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(sql: &str) -> Result<Syntax, Reason> {
        Syntax::of(sql, &[])
    }

    #[test]
    fn every_name_is_found_wherever_it_stands() {
        let found = of(r#"WITH c AS (SELECT f(a) FILTER (WHERE g(b)) OVER (ORDER BY h(c)) FROM s.t)
            SELECT (x).i, u.j, k[l(1)]::v.w COLLATE z."C" FROM c, "U" u, m() ORDER BY 1 USING ~<~ LIMIT n()"#)
        .unwrap();
        let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(" ");
        assert_eq!(list(&found.functions).trim(), "f g h i l m n");
        assert_eq!(
            [&found.fields, &found.types, &found.schemas].map(list),
            ["j", "w", "s v z"]
        );
        assert!(
            found.operators.contains("~<~") && found.has_scalar_fields && found.uses_other_objects
        );
        assert_eq!(
            Vec::from_iter(found.tables.into_values()),
            [false, true, false]
        );
    }

    #[test]
    fn effects_and_the_clock_are_refused() {
        for (sql, reason) in [
            ("SELECT a INTO b FROM t", Reason::Effect),
            (
                "SELECT 1 UNION (SELECT a FROM (SELECT a FROM t FOR SHARE) u)",
                Reason::Effect,
            ),
            (
                "WITH d AS (DELETE FROM t RETURNING a) SELECT a FROM d",
                Reason::Effect,
            ),
            ("SELECT a FROM t; SELECT a FROM t", Reason::Syntax),
            ("SELECT a FROM t TABLESAMPLE system (5)", Reason::Syntax),
            ("SELECT xmax FROM t", Reason::Syntax),
            ("SELECT a FROM t WHERE b < CURRENT_DATE", Reason::Function),
            ("SELECT (a ->> 'b')::date FROM t", Reason::Clock),
            (
                "SELECT date(b) FROM (SELECT lower(a) AS b FROM t) u",
                Reason::Clock,
            ),
            (
                "SELECT a::date FROM (SELECT a::text FROM t) u",
                Reason::Clock,
            ),
            ("SELECT b::date FROM t AS u (b)", Reason::Clock),
            (
                "SELECT time '10:00' AT TIME ZONE 'CET' FROM t",
                Reason::Clock,
            ),
            ("SELECT 1", Reason::NoTable),
        ] {
            assert_eq!(of(sql).err(), Some(reason), "{sql}");
        }
        let found = of(
            "SELECT (a AT TIME ZONE 'CET')::date, d::date FROM t, generate_series(b, c, '1 day') d",
        );
        let temporal = Vec::from_iter(found.unwrap().temporal);
        assert_eq!(temporal, [("a".into(), false), ("d".into(), true)]);
    }
}
