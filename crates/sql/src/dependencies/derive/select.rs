//! Walks queries and their `FROM` clauses, and decides which occurrences a condition restricts. Pure.

use std::ops;
use std::rc::Rc;

use pg_query::NodeEnum;
use pg_query::protobuf::{Alias, JoinExpr, JoinType, Node, RangeFunction, RangeVar, SelectStmt};

use super::fields::combined;
use super::narrow::Fact;
use super::scope::{Columns, Field, Operand, Range, Ranges, Scope, WILDCARD};
use super::types::{ANY, BOOLEAN, NUMBER};
use super::{Refusal, Walker, child, last_name, names};

const WRITES: &str = "it writes to a table";

pub(crate) fn check_read_only(query: &SelectStmt) -> Result<(), Refusal> {
    let mut ctes = query.with_clause.iter().flat_map(|with| &with.ctes);
    let is_select = |cte: &Node| matches!(&cte.node, Some(NodeEnum::CommonTableExpr(it)) if matches!(child(&it.ctequery), Some(NodeEnum::SelectStmt(_))));
    if !query.locking_clause.is_empty() {
        Err("it locks rows".into())
    } else if query.into_clause.is_some() || !ctes.all(is_select) {
        Err(WRITES.into())
    } else {
        Ok(())
    }
}

impl Walker<'_> {
    pub(super) fn subquery<'t>(
        &mut self,
        node: &'t Option<Box<Node>>,
        scope: &Scope<'t>,
    ) -> Result<Range, Refusal> {
        match child(node) {
            Some(NodeEnum::SelectStmt(query)) => self.select(query, scope),
            _ => Err(WRITES.into()),
        }
    }

    /// Returns the query's output.
    pub(super) fn select<'t>(
        &mut self,
        query: &'t SelectStmt,
        scope: &Scope<'t>,
    ) -> Result<Range, Refusal> {
        self.depth += 1;
        self.references.push(None);
        self.spend(1)?;
        check_read_only(query)?;
        let scope = self.with_ctes(query, scope)?;
        let mut terms = Vec::new();
        for operand in [&query.larg, &query.rarg].into_iter().flatten() {
            terms.push(self.select(operand, &scope)?.fields);
        }
        let (first, mut ranges) = (self.occurrences.len(), Ranges::new());
        for item in &query.from_clause {
            let added = self.range(item.node.as_ref(), &ranges, &scope)?;
            ranges.extend(added);
        }
        let (own, scope) = (first..self.occurrences.len(), scope.with_level(&ranges));
        let clause = self.clause(child(&query.where_clause), &scope)?;
        self.keep(clause, &own);
        let barriers = self.barriers;
        self.visit_all(&query.distinct_clause, &scope)?;
        let first_mention = self.joins.mentions.len();
        let targets = self.fields(&query.target_list, &scope)?;
        self.note_select_list(first_mention);
        for row in &query.values_lists {
            if let Some(NodeEnum::List(row)) = &row.node {
                terms.push(self.fields(&row.items, &scope)?);
            }
        }
        let fields = terms.into_iter().reduce(combined).unwrap_or(targets);
        for clause in [
            &query.group_clause,
            &query.window_clause,
            &query.sort_clause,
        ] {
            self.visit_all(clause, &scope)?;
        }
        self.visit_as(BOOLEAN, child(&query.having_clause), &scope)?;
        for clause in [&query.limit_count, &query.limit_offset] {
            self.visit_as(NUMBER, child(clause), &scope)?;
        }
        // Otherwise a row that a later condition rejects still affects the other rows.
        let allows_pushdown = self.barriers == barriers
            && query.limit_count.is_none()
            && query.limit_offset.is_none()
            && query.distinct_clause.iter().all(|it| it.node.is_none());
        let mut columns = self.output(query, &scope);
        self.spend(fields.len())?;
        for (_, operand) in columns.iter_mut().flatten() {
            match operand {
                Some(Operand::Column {
                    occurrence,
                    accepts_conditions,
                    ..
                }) if own.contains(occurrence) => {
                    *accepts_conditions &= allows_pushdown;
                }
                _ => *operand = None,
            }
        }
        self.depth -= 1;
        Ok(Range {
            columns,
            fields,
            ..Range::default()
        })
    }

    /// Declares the query's CTEs. An ordinary one is walked at each reference, and a recursive one here.
    fn with_ctes<'t>(
        &mut self,
        query: &'t SelectStmt,
        scope: &Scope<'t>,
    ) -> Result<Scope<'t>, Refusal> {
        let mut scope = scope.clone();
        if let Some(with) = &query.with_clause {
            self.spend(with.ctes.len())?;
            let definitions = with.ctes.iter().filter_map(|cte| match &cte.node {
                Some(NodeEnum::CommonTableExpr(definition)) => Some(definition),
                _ => None,
            });
            definitions
                .clone()
                .for_each(|it| scope.declare(it, with.recursive));
            for definition in definitions.filter(|_| with.recursive) {
                if let Some(NodeEnum::SelectStmt(query)) = child(&definition.ctequery)
                    && let Some(cte) = scope.cte(&definition.ctename)
                {
                    // The first term determines the types. Its occurrences are counted by the second walk.
                    let (occurrences, facts) = (self.occurrences.len(), self.facts.len());
                    let first = query.larg.as_ref().filter(|_| query.with_clause.is_none());
                    let mut fields = self.select(first.unwrap_or(query), &scope)?.fields;
                    self.occurrences.truncate(occurrences);
                    self.depths.truncate(occurrences);
                    self.facts.truncate(facts);
                    self.conjuncts.retain(|it| it.occurrence < occurrences);
                    fields.iter_mut().for_each(|it| it.categories &= ANY);
                    if definition.search_clause.is_some() || definition.cycle_clause.is_some() {
                        fields.push(Field::new(WILDCARD, ANY));
                    }
                    cte.fields.get_or_init(|| fields);
                }
                if let Some(cycle) = &definition.cycle_clause {
                    self.visit(child(&cycle.cycle_mark_value), &scope)?;
                    self.visit(child(&cycle.cycle_mark_default), &scope)?;
                }
                self.subquery(&definition.ctequery, &scope)?;
            }
        }
        Ok(scope)
    }

    fn output(&self, query: &SelectStmt, scope: &Scope<'_>) -> Columns {
        let mut columns = Vec::new();
        for target in &query.target_list {
            let Some(NodeEnum::ResTarget(target)) = &target.node else {
                return None;
            };
            let value = child(&target.val)?;
            let name = match value {
                NodeEnum::ColumnRef(it) if last_name(&it.fields).is_empty() => {
                    columns.extend(scope.resolve(&names(&it.fields))?);
                    continue;
                }
                // It can expand to several columns.
                NodeEnum::AIndirection(_) => return None,
                _ if !target.name.is_empty() => &target.name,
                NodeEnum::ColumnRef(it) => last_name(&it.fields),
                NodeEnum::FuncCall(it) => last_name(&it.funcname),
                _ => return None,
            };
            columns.push((name.to_owned(), self.operand(Some(value), scope)));
        }
        Some(columns).filter(|columns| !columns.is_empty())
    }

    /// Keeps the facts about these occurrences.
    pub(super) fn restrict(&mut self, facts: Vec<Fact>, occurrences: &ops::Range<usize>) {
        self.facts.extend(
            facts
                .into_iter()
                .filter(|fact| occurrences.contains(&fact.occurrence)),
        );
    }

    /// Walks an item of `FROM`. `left` has the items that it can refer to laterally.
    fn range<'t>(
        &mut self,
        item: Option<&'t NodeEnum>,
        left: &Ranges,
        scope: &Scope<'t>,
    ) -> Result<Ranges, Refusal> {
        let first = self.occurrences.len();
        let (mut range, alias) = match item {
            Some(NodeEnum::JoinExpr(join)) => return self.join(join, left, scope),
            Some(NodeEnum::RangeVar(table)) => (self.relation(table, scope)?, &table.alias),
            Some(NodeEnum::RangeSubselect(it)) => {
                let visible = if it.lateral { &left[..] } else { &[] };
                (
                    self.subquery(&it.subquery, &scope.with_level(visible))?,
                    &it.alias,
                )
            }
            Some(NodeEnum::RangeFunction(it)) => {
                (self.table_function(it, &scope.with_level(left))?, &it.alias)
            }
            Some(NodeEnum::RangeTableSample(_)) => return Err("it uses TABLESAMPLE".into()),
            _ => return Err("XMLTABLE and JSON_TABLE are not supported".into()),
        };
        self.spend(range.fields.len().max(1))?;
        if let Some(Alias {
            aliasname,
            colnames,
        }) = alias
        {
            if !colnames.is_empty() {
                self.exclude(first..self.occurrences.len());
            }
            range = Range {
                schema: None,
                name: Some(aliasname.clone()),
                ..range.renamed(&names(colnames))
            };
        }
        if matches!(item, Some(NodeEnum::RangeVar(_))) {
            self.note_range(range.name.as_ref(), first..self.occurrences.len());
        }
        Ok(vec![range.into()])
    }

    /// The column of `unnest($n) AS alias`.
    pub(super) fn unnested(&self, function: &RangeFunction) -> Columns {
        let [
            Node {
                node: Some(NodeEnum::List(list)),
            },
        ] = &function.functions[..]
        else {
            return None;
        };
        let NodeEnum::FuncCall(call) = list.items.first()?.node.as_ref()? else {
            return None;
        };
        let index = self.parameter(call.args.first()?.node.as_ref(), true)?;
        let element = self.parameters[index].element;
        let is_plain =
            names(&call.funcname) == ["unnest"] && call.args.len() == 1 && !function.ordinality;
        let name = function.alias.as_ref()?.aliasname.clone();
        (is_plain && element.compares_by_text(element))
            .then(|| vec![(name, Some(Operand::Parameter(index)))])
    }

    fn relation(&mut self, table: &RangeVar, scope: &Scope<'_>) -> Result<Range, Refusal> {
        let RangeVar {
            schemaname,
            relname,
            ..
        } = table;
        let name = Some(relname.clone());
        if let Some(cte) = scope.cte(relname).filter(|_| schemaname.is_empty()) {
            let range = if cte.is_recursive {
                let fields = cte.fields.get().cloned();
                Range {
                    fields: fields.unwrap_or_else(|| vec![Field::new(WILDCARD, ANY)]),
                    ..Range::default()
                }
            } else {
                self.subquery(&cte.definition.ctequery, &cte.scope)?
            };
            return Ok(Range {
                name,
                ..range.renamed(&names(&cte.definition.aliascolnames))
            });
        }
        let found = self.relations.iter().enumerate().find(|(_, it)| {
            it.name == *relname
                && (it.schema == *schemaname || schemaname.is_empty() && it.is_visible)
        });
        let (index, relation) =
            found.ok_or_else(|| format!("it reads {relname}, a system catalog or a sequence"))?;
        let column_names = relation.columns.iter().map(|(name, _)| name.as_str());
        let columns = if let Some(definition) = &relation.definition {
            let query = self.parse(definition)?;
            let output = self.select(&query, &Scope::default())?;
            output.renamed(&column_names.collect::<Vec<_>>()).columns
        } else {
            let occurrence = self.occurrences.len();
            self.occurrences.push(index);
            self.depths.push(Some(self.depth));
            let operand = |column| Operand::Column {
                occurrence,
                column,
                accepts_conditions: true,
            };
            Some(
                column_names
                    .enumerate()
                    .map(|(column, name)| (name.to_owned(), Some(operand(column))))
                    .collect(),
            )
        };
        let fields = relation.types.iter().map(|(name, oid)| Field {
            type_oid: Some(*oid),
            ..Field::new(name, self.symbols.categories(*oid))
        });
        Ok(Range {
            fields: fields.collect(),
            scalar: None,
            schema: Some(relation.schema.clone()),
            name,
            columns,
        })
    }

    fn join<'t>(
        &mut self,
        join: &'t JoinExpr,
        lateral: &Ranges,
        scope: &Scope<'t>,
    ) -> Result<Ranges, Refusal> {
        let start = self.occurrences.len();
        let left = self.range(child(&join.larg), lateral, scope)?;
        let middle = self.occurrences.len();
        let right = self.range(child(&join.rarg), &[&lateral[..], &left].concat(), scope)?;
        let end = self.occurrences.len();
        let mut ranges = [&left[..], &right].concat();
        let (joined, first_mention) = (scope.with_level(&ranges), self.joins.mentions.len());
        let mut clause = self.clause(child(&join.quals), &joined)?;
        self.note_join(join, middle..end, first_mention, &joined);
        for name in names(&join.using_clause) {
            let [first, second] =
                [&left, &right].map(|side| Scope::default().with_level(side).column(&[name]));
            clause.facts.extend(self.equality(first, second));
            clause.facts.extend(self.equality(second, first));
        }
        self.compare_merged(join, [&left, &right])?;
        // An outer join returns the rows of its preserved side whatever the condition.
        let (restricted, nullable) = match join.jointype() {
            JoinType::JoinInner => (start..end, end..end),
            JoinType::JoinLeft => (middle..end, middle..end),
            JoinType::JoinRight => (start..middle, start..middle),
            _ => (end..end, start..end),
        };
        self.keep(clause, &restricted);
        // A later condition may accept the NULLs that stand for a missing row.
        self.exclude(nullable);
        let opaque = |alias: &Option<Alias>| {
            let inner = ranges.iter().filter(|_| alias.is_some());
            let mut fields: Vec<_> = inner.flat_map(|it| it.fields.clone()).collect();
            if join.alias.is_none() {
                fields.retain(|it| {
                    it.name.is_empty()
                        || it.is_wildcard()
                        || names(&join.using_clause).contains(&&*it.name)
                });
            }
            // Merging moves columns.
            fields.push(Field::new(WILDCARD, 0));
            let range = Range {
                name: alias.as_ref().map(|it| it.aliasname.clone()),
                fields,
                ..Range::default()
            };
            Rc::new(range.renamed(&names(alias.as_ref().map_or(&[], |it| &it.colnames))))
        };
        if join.alias.is_some() || join.join_using_alias.is_some() {
            self.spend(ranges.iter().map(|it| it.fields.len()).sum())?;
        }
        if join.alias.is_some() {
            return Ok(vec![opaque(&join.alias)]);
        }
        // Merged columns hide those of both sides from unqualified names.
        if join.is_natural || !join.using_clause.is_empty() {
            ranges.push(opaque(&join.join_using_alias));
        }
        Ok(ranges)
    }
}
