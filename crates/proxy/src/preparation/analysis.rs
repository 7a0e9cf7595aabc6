//! Finds in a read's syntax tree what it names, and which literals can become parameters. Pure.
//!
//! A node that is not listed here makes the read relayed.

use std::collections::BTreeSet;

use pg_query::NodeEnum as N;
use pg_query::protobuf::a_const::Val;
use pg_query::protobuf::{
    AConst, AExpr, AExprKind, Alias, ColumnRef, FuncCall, Node, RangeVar, SelectStmt, SubLinkType,
    TypeCast, WindowDef,
};

use super::admission::is_plain_type;
use super::reason::Reason;
use super::text::{Class, Mask, Text};
use crate::stack::with_large_stack;
use gcache_types::sql_lexer::tokenize;
use gcache_types::sql_names::TableName;

const MAX_TABLES: usize = 64;
const MAX_PARAMETERS: usize = 1_000;

/// The server copies a table's description for each column that a guard names, so a guard takes all instead of more.
const MAX_NAMED_COLUMNS: usize = 32;

/// The declared type that leaves a parameter's type to the server, besides 0.
const UNKNOWN: u32 = 705;

const COMPARISONS: [&str; 10] = ["=", "<>", "<", ">", "<=", ">=", "~~", "!~~", "~~*", "!~~*"];

/// The input of these built-in types reads no catalog.
const TYPES: &str = "bool int2 int4 int8 numeric float4 float8 text varchar bpchar name bytea uuid date time timetz \
    timestamp timestamptz interval json jsonb jsonpath inet cidr oid bit varbit tsvector int4range int8range \
    numrange daterange tsrange tstzrange";

/// A modifier of another type can raise a warning, or change how its literal is read.
const SIZED_TYPES: [&str; 3] = ["numeric", "varchar", "bpchar"];

/// The planner can turn a constant of these into text, in a format that depends on a setting.
const FORMATTED_TYPES: [&str; 3] = ["float4", "float8", "bytea"];

/// The only functions that may have a parameter as their sole argument. They cannot fail.
const CASE_FUNCTIONS: [&str; 2] = ["lower", "upper"];

/// These functions, operators and casts fail for no row, apart from an overflow.
const TOTAL_FUNCTIONS: &str = "lower upper length char_length concat btrim ltrim rtrim left right replace position \
    abs round count sum min max avg bool_and bool_or array_agg string_agg row_number rank dense_rank date_trunc extract \
    date_part timezone";
const TOTAL_OPERATORS: &str = "+ - * || & | -> ->> #> #>> @> <@ && ? ?| ?&";
const TOTAL_CASTS: &str = "text varchar bpchar";

#[derive(Debug, Default)]
pub(crate) struct Analysis {
    /// The literals that are compared with a column in `WHERE` or `ON`.
    pub(super) liftable: Mask,
    /// How many parameters the client binds.
    pub(super) parameters: usize,
    /// Each occurrence, in the order in which the parser locks them, with the index of its token.
    pub(super) tables: Vec<(TableName, usize)>,
    /// No table may have one of these names, since their scopes are not resolved.
    pub(super) common_tables: BTreeSet<String>,
    /// Whether a string or a parameter takes its type from its context.
    pub(super) infers_types: bool,
    /// The columns from which it can take that type.
    pub(super) columns: BTreeSet<String>,
    /// Whether it can also take it from a column that is not named, or does not exist yet.
    pub(super) uses_any_column: bool,
    /// The last parts of all qualified columns. `t.f` can call the function `f`.
    pub(super) fields: BTreeSet<String>,
    pub(super) functions: BTreeSet<String>,
    /// The functions for which a new overload could be a better match, or that only the planner may call.
    pub(super) guarded_functions: BTreeSet<String>,
    pub(super) operators: BTreeSet<String>,
    /// Whether it has more than comparisons, so that a new cast or operator could apply.
    pub(super) converts_types: bool,
    pub(super) tokens: usize,
    /// How many times it has `*` for the columns of all tables, and of one.
    pub(super) stars: [usize; 2],
    /// Whether its plan can depend on a setting, even without a string.
    pub(super) depends_on_settings: bool,
}

impl Analysis {
    /// `types` are the declared types of a `Parse`, and `None` for a simple query.
    pub(super) fn of(text: &Text<'_>, types: Option<&[u32]>) -> Result<Self, Reason> {
        with_large_stack(|| analyze(text, types)).unwrap_or(Err(Reason::Size))
    }
}

fn analyze(text: &Text<'_>, types: Option<&[u32]>) -> Result<Analysis, Reason> {
    let (sql, offsets) = text.sql(0, 0);
    let tree = pg_query::parse(&sql, 0)
        .map_err(|_| Reason::Syntax)?
        .protobuf;
    let [statement] = &tree.stmts[..] else {
        return Err(Reason::Syntax);
    };
    let Some(N::SelectStmt(select)) = child(&statement.stmt) else {
        return Err(Reason::Effect);
    };
    let declared = types.unwrap_or_default();
    if !declared.iter().all(|it| is_plain_type(*it)) {
        return Err(Reason::Type);
    }
    let mut walker = Walker {
        text,
        offsets,
        types,
        found: Analysis::default(),
        selects: 0,
        may_lift: true,
        is_result: false,
        may_fail: false,
        bare_names: BTreeSet::new(),
        row_names: BTreeSet::new(),
    };
    walker.select(select)?;
    let mut found = walker.found;
    // A new column of an inner table can take over a bare name. A table's own name stands for its whole row.
    found.uses_any_column |= walker.selects > 1 && !walker.bare_names.is_empty()
        || !walker.bare_names.is_disjoint(&walker.row_names)
        || found.columns.len() > MAX_NAMED_COLUMNS;
    found.parameters = found.parameters.max(declared.len());
    found.operators.extend(COMPARISONS.map(String::from));
    let common = &found.common_tables;
    (found.tables).retain(|(it, _)| it.schema.is_some() || !common.contains(&it.name));
    let tokens = tokenize(&sql);
    found.tokens = tokens.len();
    for (_, place) in &mut found.tables {
        *place = tokens.partition_point(|it| it.start < *place);
    }
    // A generic plan can test a row that a plan for the values would have discarded first.
    if walker.may_fail {
        found.liftable = 0;
    }
    if found.tables.is_empty() {
        Err(Reason::NoTable)
    } else if found.tables.len() > MAX_TABLES || found.parameters > MAX_PARAMETERS {
        Err(Reason::Size)
    } else if walker.may_fail && found.parameters > 0 {
        Err(Reason::Order)
    } else {
        Ok(found)
    }
}

/// What an expression's value depends on, in the order of when it is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Constants,
    Parameters,
    Rows,
}

type Walked = Result<Input, Reason>;

fn child(node: &Option<Box<Node>>) -> Option<&N> {
    node.as_ref()?.node.as_ref()
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|it| it == name)
}

fn string(node: &Node) -> Option<&str> {
    match &node.node {
        Some(N::String(it)) => Some(&it.sval),
        _ => None,
    }
}

/// A name that is bare, or in `pg_catalog`.
fn built_in_name(parts: &[Node]) -> Option<&str> {
    match parts {
        [name] => string(name),
        [schema, name] if string(schema) == Some("pg_catalog") => string(name),
        _ => None,
    }
}

struct Walker<'a> {
    text: &'a Text<'a>,
    /// Of each literal.
    offsets: Vec<usize>,
    types: Option<&'a [u32]>,
    found: Analysis,
    selects: usize,
    /// False within an expression that the server may match with an equal one.
    may_lift: bool,
    /// Whether every plan evaluates the current expression for the same rows.
    is_result: bool,
    /// Whether any other expression can fail for some rows.
    may_fail: bool,
    /// The columns without a table, and the names of the tables.
    bare_names: BTreeSet<String>,
    row_names: BTreeSet<String>,
}

impl Walker<'_> {
    fn select(&mut self, select: &SelectStmt) -> Walked {
        if select.into_clause.is_some() || !select.locking_clause.is_empty() {
            return Err(Reason::Effect);
        }
        self.selects += 1;
        let is_outermost = self.selects == 1;
        let (may_lift, is_result) = (self.may_lift, std::mem::take(&mut self.is_result));
        self.list(select.with_clause.iter().flat_map(|it| &it.ctes))?;
        for operand in [&select.larg, &select.rarg].into_iter().flatten() {
            self.select(operand)?;
        }
        self.list(&select.from_clause)?;
        // The clauses are in the parser's order.
        let may_lift_later =
            may_lift && select.group_clause.is_empty() && select.distinct_clause.is_empty();
        (self.may_lift, self.is_result) =
            (may_lift_later, is_outermost && select.limit_count.is_none());
        for target in &select.target_list {
            let value = match &target.node {
                Some(N::ResTarget(it)) => child(&it.val),
                _ => None,
            };
            match value {
                // Nothing takes its type from a column that is only returned.
                Some(N::ColumnRef(column)) if is_outermost => self.field(column)?,
                Some(other) => drop(self.node(other)?),
                None => return Err(Reason::Syntax),
            }
        }
        (self.may_lift, self.is_result) = (may_lift, false);
        self.condition(select.where_clause.as_deref())?;
        self.may_lift = may_lift_later;
        self.each([&select.having_clause])?;
        self.list(
            [
                &select.sort_clause,
                &select.group_clause,
                &select.distinct_clause,
            ]
            .into_iter()
            .flatten(),
        )?;
        self.each([&select.limit_offset, &select.limit_count])?;
        self.list(select.window_clause.iter().chain(&select.values_lists))?;
        (self.may_lift, self.is_result) = (may_lift, is_result);
        Ok(Input::Rows)
    }

    /// Takes a cast, an operator or a call that is no comparison.
    fn computation(&mut self, input: Input, is_total: bool) -> Walked {
        self.found.converts_types = true;
        match input {
            Input::Constants => self.found.depends_on_settings = true,
            // Only a plan for the arguments computes it in advance, so the errors would differ.
            Input::Parameters => return Err(Reason::Parameter),
            Input::Rows => self.may_fail |= !is_total && !self.is_result,
        }
        Ok(input)
    }

    fn list<'n>(&mut self, nodes: impl IntoIterator<Item = &'n Node>) -> Walked {
        let mut nodes = nodes.into_iter().filter_map(|it| it.node.as_ref());
        nodes.try_fold(Input::Constants, |input, it| Ok(input.max(self.node(it)?)))
    }

    fn each<const COUNT: usize>(&mut self, nodes: [&Option<Box<Node>>; COUNT]) -> Walked {
        self.list(nodes.into_iter().filter_map(|it| it.as_deref()))
    }

    fn node(&mut self, node: &N) -> Walked {
        match node {
            N::SelectStmt(it) => self.select(it),
            N::RangeVar(it) => self.table(it),
            N::RangeSubselect(it) => {
                self.alias(it.alias.as_ref());
                self.each([&it.subquery])
            }
            N::JoinExpr(it) => {
                self.alias(it.alias.as_ref());
                self.found.uses_any_column |= it.is_natural;
                (self.found.columns)
                    .extend(it.using_clause.iter().filter_map(string).map(String::from));
                self.each([&it.larg, &it.rarg])?;
                self.condition(it.quals.as_deref()).and(Ok(Input::Rows))
            }
            N::CommonTableExpr(it) if it.search_clause.is_none() && it.cycle_clause.is_none() => {
                self.found.common_tables.insert(it.ctename.clone());
                self.each([&it.ctequery])
            }
            N::ColumnRef(it) => self.column(it),
            N::AConst(it) => {
                self.found.infers_types |= matches!(it.val, Some(Val::Sval(_)));
                Ok(Input::Constants)
            }
            N::ParamRef(it) => {
                self.found.infers_types |= !self.parameter(it.number)?;
                Ok(Input::Parameters)
            }
            N::TypeCast(it) => self.cast(it),
            N::AExpr(it) => self.operation(it),
            N::FuncCall(it) => self.call(it),
            N::SubLink(it) => {
                self.operator(&it.oper_name)?;
                let is_single = |it: &SelectStmt| it.limit_count.is_some() || is_aggregate(it);
                self.may_fail |= it.sub_link_type() == SubLinkType::ExprSublink
                    && !self.is_result
                    && !matches!(child(&it.subselect), Some(N::SelectStmt(it)) if is_single(it));
                self.each([&it.subselect, &it.testexpr])
            }
            N::SortBy(it) => {
                self.operator(&it.use_op)?;
                self.each([&it.node])
            }
            N::WindowDef(it) => self.window(it),
            N::SqlvalueFunction(it) if it.typmod < 0 => Ok(Input::Rows),
            N::BoolExpr(it) => self.list(&it.args),
            N::List(it) => self.list(&it.items),
            N::RowExpr(it) => self.list(&it.args),
            N::CoalesceExpr(it) => self.list(&it.args),
            N::MinMaxExpr(it) => self.list(&it.args),
            N::GroupingSet(it) => self.list(&it.content),
            N::GroupingFunc(it) => self.list(&it.args),
            N::AArrayExpr(it) => self.list(&it.elements),
            N::NullTest(it) => self.each([&it.arg]),
            N::BooleanTest(it) => self.each([&it.arg]),
            N::CaseExpr(it) => self.list(
                it.arg
                    .as_deref()
                    .into_iter()
                    .chain(&it.args)
                    .chain(it.defresult.as_deref()),
            ),
            N::CaseWhen(it) => self.each([&it.expr, &it.result]),
            N::InsertStmt(_) | N::UpdateStmt(_) | N::DeleteStmt(_) | N::MergeStmt(_) => {
                Err(Reason::Effect)
            }
            _ => Err(Reason::Syntax),
        }
    }

    /// Walks the expression of `WHERE` or `ON`.
    fn condition(&mut self, node: Option<&Node>) -> Result<(), Reason> {
        match node.and_then(|it| it.node.as_ref()) {
            Some(N::BoolExpr(it)) => {
                return it.args.iter().try_for_each(|it| self.condition(Some(it)));
            }
            Some(N::AExpr(it)) if self.may_lift && is_comparison(it) => {
                let compared = match child(&it.lexpr) {
                    Some(N::TypeCast(cast)) => child(&cast.arg),
                    other => other,
                };
                match (compared, child(&it.rexpr)) {
                    (Some(N::ColumnRef(_)), Some(N::List(list))) => {
                        (list.items.iter()).for_each(|it| self.lift(it.node.as_ref()));
                    }
                    (Some(N::ColumnRef(_)), value) => self.lift(value),
                    _ => {}
                }
            }
            _ => {}
        }
        self.list(node).map(drop)
    }

    fn lift(&mut self, node: Option<&N>) {
        let constant: &AConst = match node {
            Some(N::AConst(it)) => it,
            // `DATE '…'` has no location, and takes no parameter.
            Some(N::TypeCast(cast)) if cast.location >= 0 => {
                match (child(&cast.arg), &cast.type_name) {
                    (Some(N::AConst(it)), Some(name))
                        if name.typmods.is_empty() && matches!(it.val, Some(Val::Sval(_))) =>
                    {
                        it
                    }
                    _ => return,
                }
            }
            _ => return,
        };
        let Ok(index) = self.offsets.binary_search(&(constant.location as usize)) else {
            return;
        };
        let literal = self.text.literals[index];
        let is_whole = match (&constant.val, literal.class) {
            (Some(Val::Ival(_)), Class::Int4) | (Some(Val::Sval(_)), Class::String) => true,
            (Some(Val::Fval(it)), Class::Int8) => it.fval == literal.text,
            _ => false,
        };
        self.found.liftable |= Mask::from(is_whole) << index;
    }

    fn table(&mut self, table: &RangeVar) -> Walked {
        if !table.catalogname.is_empty() {
            return Err(Reason::Syntax);
        }
        self.alias(table.alias.as_ref());
        self.row_names.insert(table.relname.clone());
        let name = TableName {
            schema: Some(table.schemaname.clone()).filter(|it| !it.is_empty()),
            name: table.relname.clone(),
        };
        self.found.tables.push((name, table.location as usize));
        Ok(Input::Rows)
    }

    fn alias(&mut self, alias: Option<&Alias>) {
        if let Some(alias) = alias {
            self.row_names.insert(alias.aliasname.clone());
            self.found.uses_any_column |= !alias.colnames.is_empty();
        }
    }

    fn field(&mut self, column: &ColumnRef) -> Result<(), Reason> {
        self.found.stars[usize::from(column.fields.len() > 1)] +=
            usize::from(column.fields.last().and_then(string).is_none());
        match &column.fields[..] {
            [_] => {}
            [_, last] | [_, _, last] => self.found.fields.extend(string(last).map(String::from)),
            _ => return Err(Reason::Syntax),
        }
        Ok(())
    }

    fn column(&mut self, column: &ColumnRef) -> Walked {
        self.field(column)?;
        match column.fields.last().and_then(string) {
            Some(name) => {
                self.found.columns.insert(name.to_owned());
                if column.fields.len() == 1 {
                    self.bare_names.insert(name.to_owned());
                }
            }
            None => self.found.uses_any_column = true,
        }
        Ok(Input::Rows)
    }

    /// Returns whether the client has declared its type.
    fn parameter(&mut self, number: i32) -> Result<bool, Reason> {
        let number = usize::try_from(number).ok().filter(|it| *it > 0);
        let (types, number) = self.types.zip(number).ok_or(Reason::Parameter)?;
        self.found.parameters = self.found.parameters.max(number);
        Ok(types
            .get(number - 1)
            .is_some_and(|it| !matches!(*it, 0 | UNKNOWN)))
    }

    fn cast(&mut self, cast: &TypeCast) -> Walked {
        let target = cast.type_name.as_ref().ok_or(Reason::Syntax)?;
        let name = built_in_name(&target.names).filter(|it| is_listed(TYPES, it));
        let name = name.ok_or(Reason::Type)?;
        if !target.typmods.is_empty() && !SIZED_TYPES.contains(&name) {
            return Err(Reason::Syntax);
        }
        self.found.depends_on_settings |= FORMATTED_TYPES.contains(&name);
        match child(&cast.arg) {
            Some(N::AConst(_)) => Ok(Input::Constants),
            Some(N::ParamRef(it)) if target.typmods.is_empty() && !self.parameter(it.number)? => {
                Ok(Input::Parameters)
            }
            _ => {
                let input = self.each([&cast.arg])?;
                self.computation(input, is_listed(TOTAL_CASTS, name))
            }
        }
    }

    fn operator(&mut self, name: &[Node]) -> Result<(), Reason> {
        if !name.is_empty() {
            let name = built_in_name(name).ok_or(Reason::Operator)?;
            self.found.operators.insert(name.to_owned());
        }
        Ok(())
    }

    fn operation(&mut self, operation: &AExpr) -> Walked {
        self.operator(&operation.name)?;
        let operands = [&operation.lexpr, &operation.rexpr];
        // See `transform_null_equals`.
        self.found.depends_on_settings |=
            (operands.iter()).any(|it| matches!(child(it), Some(N::AConst(it)) if it.isnull));
        let input = self.each(operands)?;
        if is_comparison(operation) {
            return Ok(input);
        }
        let is_total = |it| COMPARISONS.contains(&it) || is_listed(TOTAL_OPERATORS, it);
        self.computation(input, built_in_name(&operation.name).is_some_and(is_total))
    }

    fn call(&mut self, call: &FuncCall) -> Walked {
        let name = built_in_name(&call.funcname).ok_or(Reason::Function)?;
        self.found.functions.insert(name.to_owned());
        // An aggregate's arguments are matched with its order.
        let may_lift = std::mem::take(&mut self.may_lift);
        let input = self.list(call.args.iter().chain(&call.agg_order))?;
        self.each([&call.agg_filter])?;
        if let Some(window) = &call.over {
            self.window(window)?;
        }
        self.may_lift = may_lift;
        if call.args.is_empty() {
            // `count(*)`, `now()` and window functions have no arguments to convert. `pi()` is a constant.
            self.found.depends_on_settings |= name == "pi";
            return Ok(Input::Rows);
        }
        if call.funcname.len() == 1 || input != Input::Rows {
            self.found.guarded_functions.insert(name.to_owned());
        }
        if CASE_FUNCTIONS.contains(&name) {
            self.found.converts_types = true;
            return Ok(input);
        }
        self.computation(input, is_listed(TOTAL_FUNCTIONS, name))
    }

    fn window(&mut self, window: &WindowDef) -> Walked {
        self.list(window.partition_clause.iter().chain(&window.order_clause))?;
        self.each([&window.start_offset, &window.end_offset])
    }
}

/// Whether it has exactly one row.
fn is_aggregate(select: &SelectStmt) -> bool {
    let Some(N::ResTarget(target)) = select.target_list.first().and_then(|it| it.node.as_ref())
    else {
        return false;
    };
    let Some(N::FuncCall(call)) = child(&target.val) else {
        return false;
    };
    let is_known =
        built_in_name(&call.funcname).is_some_and(|it| is_listed("count sum min max avg", it));
    is_known && call.over.is_none() && select.group_clause.is_empty()
}

fn is_comparison(operation: &AExpr) -> bool {
    use AExprKind as K;
    match operation.kind() {
        K::AexprIn | K::AexprBetween | K::AexprNotBetween => true,
        K::AexprOp | K::AexprLike | K::AexprIlike => {
            built_in_name(&operation.name).is_some_and(|it| COMPARISONS.contains(&it))
        }
        _ => false,
    }
}

/// A text that is accepted is valid SQL, and so is its prepared form, which differs only in its values.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn check_text(input: &[u8]) {
    let sql = String::from_utf8_lossy(input).replace('\0', "");
    let Some(text) = Text::new(&sql).filter(|it| !it.masked().is_empty() && it.refusal.is_none())
    else {
        return;
    };
    if let Ok(analysis) = Analysis::of(&text, Some(&[])) {
        let (prepared, _) = text.sql(analysis.liftable, analysis.parameters);
        let [original, prepared] =
            [&sql, &prepared].map(|it| pg_query::fingerprint(it, 0, 0).expect("it is valid").value);
        assert_eq!(original, prepared, "{sql}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn analysis(sql: &str, types: Option<&[u32]>) -> Result<Analysis, Reason> {
        Analysis::of(&Text::new(sql).unwrap(), types)
    }

    #[test]
    fn only_literals_that_are_compared_with_a_column_are_lifted() {
        for expected in [
            "SELECT 7, a = 7 FROM t JOIN u ON u.a = $1 WHERE NOT (b IN ($2, $3) OR c BETWEEN $4 AND $5) LIMIT 7",
            "SELECT FROM t WHERE a = -7 OR a = 7.7 OR a = 7e7 OR a + 7 = 7 OR 7 = a OR a = ANY ('{7}')",
            "SELECT FROM t WHERE a = DATE '7' OR a = N'7' OR a = '7'::char OR a = 7::int8 OR b = $1",
            "SELECT EXISTS (SELECT FROM u WHERE a = $1), 7 / a FROM t",
            "SELECT FROM t WHERE a = 7 AND 7 / b > c",
            "SELECT EXISTS (SELECT FROM u WHERE a = 7) FROM t WHERE b = $1 GROUP BY ROLLUP (1) HAVING b = 7",
        ] {
            let sql = (1..=5).fold(expected.to_owned(), |sql, it| {
                sql.replace(&format!("${it}"), "7")
            });
            let lifted = analysis(&sql, None).unwrap().liftable;
            assert_eq!(Text::new(&sql).unwrap().sql(lifted, 0).0, expected);
        }
    }

    #[test]
    fn whatever_is_not_a_plain_read_is_refused() {
        for (sql, reason) in [
            ("SELECT 1", Reason::NoTable),
            ("SELECT FROM t; SELECT FROM t", Reason::Syntax),
            ("SELECT a INTO u FROM t", Reason::Effect),
            ("SELECT FROM (SELECT FROM t FOR SHARE) s", Reason::Effect),
            ("WITH d AS (DELETE FROM t) SELECT FROM t", Reason::Effect),
            ("WITH d AS (SELECT) DELETE FROM t", Reason::Effect),
            ("SELECT FROM t, f()", Reason::Syntax),
            ("SELECT (t).f FROM t", Reason::Syntax),
            ("SELECT public.f(a) FROM t", Reason::Function),
            ("SELECT 'a'::state FROM t", Reason::Type),
            ("SELECT 't'::regclass FROM t", Reason::Type),
            ("SELECT FROM t WHERE a < '1'::interval hour", Reason::Syntax),
            ("SELECT FROM t WHERE a = 1 / $1", Reason::Parameter),
            ("SELECT FROM t WHERE a = $1 AND b::int > 5", Reason::Order),
            ("SELECT FROM t WHERE a ~ $1", Reason::Order),
            ("SELECT 1 / a FROM t ORDER BY b LIMIT $1", Reason::Order),
            (
                "SELECT FROM t WHERE a = $1 AND b = (SELECT c FROM u WHERE d = t.e)",
                Reason::Order,
            ),
        ] {
            assert_eq!(analysis(sql, Some(&[])).unwrap_err(), reason, "{sql}");
        }
        assert_eq!(
            analysis("SELECT $1 FROM t", None).unwrap_err(),
            Reason::Parameter
        );
        assert_eq!(
            analysis("SELECT $1 FROM t", Some(&[20_000])).unwrap_err(),
            Reason::Type
        );
    }

    #[test]
    fn the_columns_that_can_give_a_value_its_type_are_found() {
        let columns = |sql| {
            let it = analysis(sql, Some(&[23])).unwrap();
            let names = Vec::from_iter(it.columns).join(" ");
            it.infers_types.then(|| {
                if it.uses_any_column {
                    "*".into()
                } else {
                    names
                }
            })
        };
        assert_eq!(
            columns("SELECT a FROM t WHERE b = $1 AND c = 'x'::date"),
            None
        );
        assert_eq!(
            columns("SELECT a, t.* FROM t JOIN u USING (c) WHERE b = $2").unwrap(),
            "b c"
        );
        assert_eq!(columns("SELECT t.a FROM t UNION SELECT 'x'").unwrap(), "a");
        for sql in [
            "SELECT FROM t WHERE EXISTS (SELECT FROM u WHERE b = 'x')",
            "SELECT FROM t WHERE 'x' IN (SELECT * FROM u)",
            "SELECT FROM t x (a) WHERE x.a = 'x'",
            "SELECT FROM t NATURAL JOIN u WHERE t.a = 'x'",
        ] {
            assert_eq!(columns(sql).unwrap(), "*", "{sql}");
        }
    }

    #[test]
    fn tables_are_in_the_order_of_their_locks() {
        let sql = "WITH w AS (SELECT FROM a) SELECT (SELECT FROM d) FROM b JOIN c ON true, w WHERE EXISTS (SELECT FROM e)";
        let tables = analysis(sql, None).unwrap().tables;
        assert_eq!(
            String::from_iter(tables.into_iter().map(|(it, _)| it.name)),
            "abcde"
        );
    }

    #[test]
    fn the_deepest_text_does_not_overflow_the_stack() {
        let sql = format!("SELECT a{} FROM t", "+a".repeat(16_000));
        assert_eq!(analysis(&sql, None).unwrap_err(), Reason::Syntax);
    }
}
