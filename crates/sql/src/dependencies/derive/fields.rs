//! Finds the types of the columns of select lists, set operations and functions in `FROM`. Pure.

use pg_query::NodeEnum;
use pg_query::protobuf::{JoinExpr, Node, RangeFunction};

use super::scope::{Field, Range, Ranges, Scope, WILDCARD};
use super::types::{ANY, COMPOSITE, Categories, NUMBER, ROW, common};
use super::{Refusal, Walker, child, last_name, names};

impl Walker<'_> {
    /// Walks a select list or a row of `VALUES`.
    pub(super) fn fields<'t>(
        &mut self,
        items: &'t [Node],
        scope: &Scope<'t>,
    ) -> Result<Vec<Field>, Refusal> {
        let mut fields = Vec::new();
        for item in items {
            let categories = self.visit(item.node.as_ref(), scope)?;
            let (name, value) = match &item.node {
                Some(NodeEnum::ResTarget(it)) if it.name.is_empty() => {
                    (implied_name(child(&it.val)), child(&it.val))
                }
                Some(NodeEnum::ResTarget(it)) => (&*it.name, child(&it.val)),
                value => ("", value.as_ref()),
            };
            let is_star = |parts: &[Node]| {
                matches!(
                    parts.last().and_then(|it| it.node.as_ref()),
                    Some(NodeEnum::AStar(_))
                )
            };
            match value {
                Some(NodeEnum::ColumnRef(it))
                    if is_star(&it.fields) && matches!(item.node, Some(NodeEnum::ResTarget(_))) =>
                {
                    fields.extend(scope.expand(&names(&it.fields[..it.fields.len() - 1])));
                }
                Some(NodeEnum::ColumnRef(it)) if is_star(&it.fields) => {
                    fields.push(Field::new(WILDCARD, ANY))
                }
                Some(NodeEnum::AIndirection(it)) if is_star(&it.indirection) => {
                    fields.push(Field::new(WILDCARD, ANY))
                }
                _ => fields.push(Field::new(name, categories)),
            }
        }
        Ok(fields)
    }

    pub(super) fn table_function<'t>(
        &mut self,
        function: &'t RangeFunction,
        scope: &Scope<'t>,
    ) -> Result<Range, Refusal> {
        let mut results = Vec::new();
        for item in &function.functions {
            let Some(NodeEnum::List(item)) = &item.node else {
                continue;
            };
            match item.items.first().and_then(|it| it.node.as_ref()) {
                // It stands for one call for each array.
                Some(NodeEnum::FuncCall(it))
                    if names(&it.funcname) == ["unnest"]
                        && it.args.len() > 1
                        && !it.func_variadic =>
                {
                    for array in self.visit_all(&it.args, scope)? {
                        results.push(self.call("unnest", &[array])?);
                    }
                }
                _ => results.push(self.visit_all(&item.items, scope)?[0]),
            }
        }
        let field = |it: &Categories| match it & COMPOSITE {
            0 => Field::new("", *it),
            _ => Field::new(WILDCARD, ANY),
        };
        let mut fields: Vec<Field> = results.iter().map(field).collect();
        fields.extend(function.ordinality.then(|| Field::new("", NUMBER)));
        for column in &function.coldeflist {
            if let Some(NodeEnum::ColumnDef(it)) = &column.node
                && let Some(target) = &it.type_name
            {
                fields.push(Field::new(
                    &it.colname,
                    self.convert_to(0, &names(&target.names))?,
                ));
            }
        }
        Ok(Range {
            columns: self.unnested(function),
            scalar: Some(if fields.len() == 1 { results[0] } else { ROW }),
            fields,
            ..Range::default()
        })
    }

    /// Checks the `=` that `USING` or `NATURAL` implies.
    pub(super) fn compare_merged(
        &mut self,
        join: &JoinExpr,
        sides: [&Ranges; 2],
    ) -> Result<(), Refusal> {
        let mut merged = names(&join.using_clause);
        if join.is_natural {
            let fields = sides[0].iter().flat_map(|it| &it.fields);
            merged.extend(fields.map(|it| it.name.trim_start_matches(WILDCARD)));
        }
        for name in merged {
            self.spend(1)?;
            let found = sides.map(|side| Scope::default().with_level(side).lookup(&[name]));
            if found.iter().all(|it| it.categories != 0) {
                found
                    .iter()
                    .flat_map(|it| &it.types)
                    .try_for_each(|oid| self.use_value(*oid))?;
                self.operator("=", &found.map(|it| it.categories))?;
            }
        }
        Ok(())
    }
}

/// The name of an output column without an alias, or an empty string if it is unknown.
fn implied_name(value: Option<&NodeEnum>) -> &str {
    match value {
        Some(NodeEnum::ColumnRef(it)) => last_name(&it.fields),
        Some(NodeEnum::FuncCall(it)) => last_name(&it.funcname),
        Some(NodeEnum::TypeCast(it)) => implied_name(child(&it.arg)),
        _ => "",
    }
}

/// The output of a set operation, or of two rows of `VALUES`.
pub(super) fn combined(mut first: Vec<Field>, second: Vec<Field>) -> Vec<Field> {
    let is_aligned = !first.iter().chain(&second).any(Field::is_wildcard);
    let mut others = second.into_iter().filter(|_| is_aligned);
    for field in &mut first {
        let other = others.next().map_or(ANY, |it| it.categories);
        field.categories = common(&[field.categories, other]);
    }
    first
}
