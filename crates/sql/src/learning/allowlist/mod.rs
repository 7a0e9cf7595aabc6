//! Decides whether a client's statement may be sent to PostgreSQL under gcache's role. Pure.
//!
//! Whatever is not listed here is refused. This file resolves tables and columns, and `expression` checks the rest.
//! Where a name could denote several things, all of them must be allowed. Names do not reveal overloads, so the analysis
//! also refuses user-defined code before it plans a statement.

mod expression;

use std::collections::BTreeSet;

use pg_query::NodeEnum;
use pg_query::protobuf::{Alias, JoinExpr, Node, RangeVar, SelectStmt};
use serde::Deserialize;

use super::MAX_SQL_BYTES;
use super::learner::Violation;
use super::secrets::{is_credential_table, is_secret_among};
use crate::Learning;
use crate::dependencies::derive::{check_read_only, child, last_name, names, parse_read_only};
use crate::matching::shape::literals::has_private_literals;
use crate::matching::shape::tokens;
use gcache_types::sql_lexer::{Kind, Token};
use gcache_types::sql_names::{MAX_IDENTIFIER_BYTES, TableName, spelling};

/// The limit of references to tables, subqueries and CTEs.
const MAX_RANGES: usize = 256;

/// The limit of [`Checker::nodes`]. Nested copies would make PostgreSQL's parser take exponential time and memory.
const MAX_NODES: usize = 20_000;

/// The part of the catalog that has the names in some statements.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Schema {
    /// The relations that the statements may name.
    pub relations: Vec<Relation>,
    /// The names that denote an enum, and no other type in any schema.
    pub enums: BTreeSet<String>,
}

/// The catalog's facts about a relation that a statement may name.
#[derive(Clone, Debug, Deserialize)]
pub struct Relation {
    /// The unquoted name of its schema.
    pub schema: String,
    /// Unquoted and unqualified.
    pub name: String,
    /// Whether its unqualified name refers to it.
    pub is_visible: bool,
    /// Whether it is an ordinary or partitioned table of a user.
    pub is_table: bool,
    /// Whether it is a user's view. Its query needs [`check_view`].
    pub(crate) is_view: bool,
    /// The name and type category of each column.
    pub columns: Vec<(String, char)>,
}

/// Checks a generalized statement. Needs a stack of [`STACK_BYTES`](crate::dependencies::derive::STACK_BYTES).
pub fn check(sql: &str, learning: &Learning, schema: &Schema) -> Result<(), Violation> {
    check_text(sql)?;
    check_view(sql, learning, schema)
}

/// Checks the query of a view, whose text is not a client's. Needs the same stack.
pub fn check_view(sql: &str, learning: &Learning, schema: &Schema) -> Result<(), Violation> {
    let mut checker = Checker {
        learning,
        schema,
        ranges: Vec::new(),
        range_count: 0,
        copies: 1,
        nodes: 0,
        ctes: Vec::new(),
        reads_table: false,
        missing_tables: BTreeSet::new(),
    };
    checker.select(&*parse_read_only(sql)?)?;
    if let Some(first) = checker.missing_tables.first() {
        return Err(Violation {
            reason: format!("it reads {first}, which is not in learn"),
            missing_tables: checker.missing_tables.into_iter().collect(),
        });
    }
    require(checker.reads_table, || "it reads no table".to_owned())
}

/// Refuses what may hold data, and what a server with other settings or another encoding could read differently.
fn check_text(sql: &str) -> Result<(), Violation> {
    let tokens = tokens(sql).filter(|_| sql.len() <= MAX_SQL_BYTES);
    let tokens = tokens.ok_or("it is too long, or has an unsupported quote")?;
    let mut end = 0;
    for token in &tokens {
        let has_gap = !matches!(&sql[end..token.start], "" | " ");
        require(!has_gap && !token.is(";"), || {
            "it is not a single SELECT without comments".to_owned()
        })?;
        require(is_portable(token), || {
            unsupported("a backslash in a string, or such a non-ASCII name,")
        })?;
        end = token.end();
    }
    let is_whole = end == sql.len() && sql.trim() == sql;
    require(is_whole, || {
        "it is not a single SELECT without comments".to_owned()
    })?;
    require(!has_private_literals(&tokens), || {
        "it has a literal that may be private".to_owned()
    })
}

fn is_portable(token: &Token<'_>) -> bool {
    match token.kind {
        Kind::Literal => token.text.starts_with(['e', 'E']) || !token.text.contains('\\'),
        Kind::QuotedIdentifier => token.text.is_ascii() || token.text.len() <= MAX_IDENTIFIER_BYTES,
        Kind::Word | Kind::Parameter | Kind::Symbol => token.text.is_ascii(),
    }
}

fn require(condition: bool, reason: impl FnOnce() -> String) -> Result<(), Violation> {
    if condition {
        Ok(())
    } else {
        Err(reason().into())
    }
}

fn unsupported(subject: &str) -> String {
    format!("{subject} is allowed only in a listed statement")
}

fn secret(subject: &str) -> Violation {
    format!("it uses {subject}, which may hold secrets; learn_secrets = true allows that").into()
}

/// Names that are certainly columns. It may have too few.
type Columns = BTreeSet<String>;

/// An item of a `FROM` clause.
struct Range {
    name: String,
    columns: Columns,
    /// The columns that must not be used, each with its name for a message.
    secrets: Vec<(String, String)>,
}

impl Range {
    /// Checks the use of a column, or of all.
    fn read(&self, column: Option<&str>) -> Result<(), Violation> {
        let mut secrets = self.secrets.iter();
        let found = secrets.find(|(name, _)| column.is_none_or(|it| it == name));
        found.map_or(Ok(()), |(_, shown)| Err(secret(shown)))
    }
}

struct Checker<'a> {
    learning: &'a Learning,
    schema: &'a Schema,
    /// Those of the current and the enclosing queries. PostgreSQL may see fewer.
    ranges: Vec<Range>,
    range_count: usize,
    /// How many copies PostgreSQL makes of the current expression.
    copies: usize,
    /// The expressions and output columns so far, with their copies.
    nodes: usize,
    /// The visible CTEs, the innermost last.
    ctes: Vec<(String, Columns)>,
    reads_table: bool,
    missing_tables: BTreeSet<String>,
}

impl Checker<'_> {
    fn count(&mut self, nodes: usize) -> Result<(), Violation> {
        self.nodes = self.nodes.saturating_add(nodes.saturating_mul(self.copies));
        require(self.nodes <= MAX_NODES, || "it is too complex".to_owned())
    }

    fn subquery(&mut self, node: &Option<Box<Node>>) -> Result<Columns, Violation> {
        match child(node) {
            Some(NodeEnum::SelectStmt(query)) => self.select(query),
            _ => Err("it writes to a table".into()),
        }
    }

    /// Returns the names of the query's output.
    fn select(&mut self, query: &SelectStmt) -> Result<Columns, Violation> {
        check_read_only(query)?;
        let (outer_ctes, first) = (self.ctes.len(), self.ranges.len());
        if let Some(with) = &query.with_clause {
            require(!with.recursive, || unsupported("WITH RECURSIVE"))?;
            for item in &with.ctes {
                let Some(NodeEnum::CommonTableExpr(cte)) = &item.node else {
                    return Err(unsupported("this WITH").into());
                };
                let is_plain = cte.search_clause.is_none() && cte.cycle_clause.is_none();
                require(is_plain, || unsupported("SEARCH or CYCLE"))?;
                let columns = renamed(self.subquery(&cte.ctequery)?, &cte.aliascolnames);
                self.ctes.push((cte.ctename.clone(), columns));
            }
        }
        let mut output = Columns::new();
        for operand in [&query.rarg, &query.larg].into_iter().flatten() {
            output = self.select(operand)?;
        }
        for item in &query.from_clause {
            self.range(item.node.as_ref())?;
        }
        for target in &query.target_list {
            let names = self.target(target, first)?;
            self.count(names.len())?;
            output.extend(names);
        }
        if let Some(NodeEnum::List(row)) =
            query.values_lists.first().and_then(|it| it.node.as_ref())
        {
            output.extend((1..=row.items.len()).map(|it| format!("column{it}")));
        }
        for list in [
            &query.distinct_clause,
            &query.values_lists,
            &query.group_clause,
            &query.window_clause,
            &query.sort_clause,
        ] {
            self.visit_all(list)?;
        }
        self.visit_each([
            &query.where_clause,
            &query.having_clause,
            &query.limit_count,
            &query.limit_offset,
        ])?;
        self.ctes.truncate(outer_ctes);
        self.ranges.truncate(first);
        Ok(output)
    }

    /// Checks an item of a select list, and returns its names. The query's own ranges begin at `first`.
    fn target(&mut self, item: &Node, first: usize) -> Result<Columns, Violation> {
        let Some(NodeEnum::ResTarget(target)) = &item.node else {
            return Err(unsupported("this select list").into());
        };
        let value = child(&target.val);
        if let Some(NodeEnum::ColumnRef(reference)) = value
            && let [qualifier @ .., ""] = &names(&reference.fields)[..]
        {
            let ranges = match qualifier.last() {
                Some(name) => self.named(name)?,
                None => self.ranges[first..].iter().collect(),
            };
            ranges.iter().try_for_each(|it| it.read(None))?;
            let is_certain = qualifier.is_empty() || ranges.len() == 1;
            let certain = ranges.iter().filter(|_| is_certain);
            return Ok(certain.flat_map(|it| it.columns.clone()).collect());
        }
        self.visit(value)?;
        let alias = Some(target.name.as_str()).filter(|it| !it.is_empty());
        Ok(alias
            .or_else(|| implied_name(value))
            .map(str::to_owned)
            .into_iter()
            .collect())
    }

    fn range(&mut self, item: Option<&NodeEnum>) -> Result<(), Violation> {
        self.range_count = self.range_count.saturating_add(self.copies);
        require(self.range_count <= MAX_RANGES, || {
            "it reads too many tables".to_owned()
        })?;
        let range = match item {
            Some(NodeEnum::JoinExpr(join)) => return self.join(join),
            Some(NodeEnum::RangeVar(table)) => self.relation(table)?,
            Some(NodeEnum::RangeSubselect(it)) => {
                derived("", self.subquery(&it.subquery)?, it.alias.as_ref())
            }
            _ => return Err(unsupported("a function or TABLESAMPLE in FROM").into()),
        };
        self.ranges.push(range);
        Ok(())
    }

    fn join(&mut self, join: &JoinExpr) -> Result<(), Violation> {
        // These use or rename columns without naming them.
        let is_plain = !join.is_natural && join.alias.is_none() && join.join_using_alias.is_none();
        require(is_plain, || {
            unsupported("NATURAL JOIN or an alias of a join")
        })?;
        self.range(child(&join.larg))?;
        self.range(child(&join.rarg))?;
        for name in names(&join.using_clause) {
            self.reference(&[name])?;
        }
        self.visit(child(&join.quals))
    }

    fn relation(&mut self, table: &RangeVar) -> Result<Range, Violation> {
        let (schema, name, alias) = (&table.schemaname, &table.relname, table.alias.as_ref());
        if let Some((_, columns)) = self
            .ctes
            .iter()
            .rfind(|(it, _)| it == name && schema.is_empty())
        {
            return Ok(derived(name, columns.clone(), alias));
        }
        let found = self.schema.relations.iter().find(|it| {
            it.name == *name && (it.schema == *schema || schema.is_empty() && it.is_visible)
        });
        let found = found.filter(|_| table.catalogname.is_empty());
        let shown = spelling(name);
        let relation = found.ok_or_else(|| format!("it reads {shown}, which does not exist"))?;
        require(relation.is_table || relation.is_view, || {
            format!("it reads {shown}, which is not an ordinary table")
        })?;
        require(alias.is_none_or(|it| it.colnames.is_empty()), || {
            unsupported("a table with column aliases")
        })?;
        if relation.is_table
            && !self
                .learning
                .has_table(&relation.schema, name, relation.is_visible)
        {
            let schema = (!relation.is_visible).then(|| relation.schema.clone());
            self.missing_tables.insert(
                TableName {
                    schema,
                    name: name.clone(),
                }
                .to_string(),
            );
        }
        self.reads_table = true;
        let hides_secrets = !self.learning.includes_secrets;
        if hides_secrets && is_credential_table(name) {
            return Err(secret(&shown));
        }
        let columns = || {
            relation
                .columns
                .iter()
                .map(|(name, category)| (&**name, *category))
        };
        let secrets = columns().filter(|it| hides_secrets && is_secret_among(columns(), *it));
        Ok(Range {
            name: alias.map_or(name, |it| &it.aliasname).clone(),
            columns: columns().map(|(name, _)| name.to_owned()).collect(),
            secrets: secrets
                .map(|(it, _)| (it.to_owned(), format!("{shown}.{}", spelling(it))))
                .collect(),
        })
    }

    fn named(&self, name: &str) -> Result<Vec<&Range>, Violation> {
        let ranges: Vec<_> = self.ranges.iter().filter(|it| it.name == name).collect();
        require(!ranges.is_empty(), || {
            format!("{} is not in its FROM clause", spelling(name))
        })?;
        Ok(ranges)
    }

    /// Checks a reference to a column or a whole row. Its last part is empty for `*`.
    fn reference(&self, parts: &[&str]) -> Result<(), Violation> {
        match *parts {
            [.., qualifier, ""] => self
                .named(qualifier)?
                .iter()
                .try_for_each(|it| it.read(None)),
            [.., qualifier, name] => self.named(qualifier)?.iter().try_for_each(|range| {
                // Otherwise `t.f` calls the function `f(t)`.
                require(range.columns.contains(name), || {
                    format!("{} has no column {}", spelling(qualifier), spelling(name))
                })?;
                range.read(Some(name))
            }),
            [] | [""] => Err(unsupported("this *").into()),
            [name] => {
                (self.ranges.iter()).try_for_each(|it| it.read((it.name != name).then_some(name)))
            }
        }
    }
}

/// The name of an output column without an alias, if it is certain.
fn implied_name(value: Option<&NodeEnum>) -> Option<&str> {
    match value? {
        NodeEnum::ColumnRef(it) => Some(last_name(&it.fields)),
        NodeEnum::FuncCall(it) => Some(last_name(&it.funcname)),
        NodeEnum::TypeCast(it) => implied_name(child(&it.arg)),
        NodeEnum::CollateClause(it) => implied_name(child(&it.arg)),
        _ => None,
    }
}

/// The range of a subquery or CTE, which has been checked.
fn derived(name: &str, columns: Columns, alias: Option<&Alias>) -> Range {
    Range {
        name: alias.map_or(name, |it| it.aliasname.as_str()).to_owned(),
        columns: renamed(columns, alias.map_or(&[], |it| &it.colnames)),
        secrets: Vec::new(),
    }
}

/// With aliases, any column may have lost its name.
fn renamed(columns: Columns, aliases: &[Node]) -> Columns {
    if aliases.is_empty() {
        columns
    } else {
        names(aliases).into_iter().map(str::to_owned).collect()
    }
}
