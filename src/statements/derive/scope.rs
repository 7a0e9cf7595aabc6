//! Name resolution. A name that cannot be resolved with certainty resolves to nothing. Pure.

use std::rc::Rc;

use pg_query::protobuf::CommonTableExpr;

/// An expression whose values are known.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operand {
    /// The value of this zero-based parameter, or any element if it is an array.
    Parameter(usize),
    Column {
        occurrence: usize,
        column: usize,
        /// Whether a condition on it can be pushed down to its table.
        accepts_conditions: bool,
    },
}

/// The columns of a query or table; `None` if their names are not all known.
pub(super) type Columns = Option<Vec<(String, Option<Operand>)>>;

/// An item of a `FROM` clause.
#[derive(Debug, Default)]
pub(super) struct Range {
    /// Set for a table or view without an alias.
    pub(super) schema: Option<String>,
    /// `None` if it is unknown.
    pub(super) name: Option<String>,
    pub(super) columns: Columns,
}

pub(super) type Ranges = Vec<Rc<Range>>;

/// A CTE, linked to those that were declared before it.
pub(super) struct Cte<'t> {
    pub(super) definition: &'t CommonTableExpr,
    pub(super) is_recursive: bool,
    pub(super) scope: Scope<'t>,
}

/// The names that an expression can refer to.
#[derive(Clone, Default)]
pub(super) struct Scope<'t> {
    /// The ranges of each enclosing query, the innermost last.
    levels: Vec<Rc<[Rc<Range>]>>,
    last_cte: Option<Rc<Cte<'t>>>,
}

impl<'t> Scope<'t> {
    pub(super) fn with_level(&self, ranges: &[Rc<Range>]) -> Self {
        let mut scope = self.clone();
        scope.levels.push(ranges.into());
        scope
    }

    pub(super) fn declare(&mut self, definition: &'t CommonTableExpr, is_recursive: bool) {
        let scope = self.clone();
        self.last_cte = Some(Rc::new(Cte {
            definition,
            is_recursive,
            scope,
        }));
    }

    pub(super) fn cte(&self, name: &str) -> Option<&Cte<'t>> {
        let mut ctes = std::iter::successors(self.last_cte.as_deref(), |cte| {
            cte.scope.last_cte.as_deref()
        });
        ctes.find(|cte| cte.definition.ctename == name)
    }

    /// The columns that a reference denotes. Its last part is empty for `*`.
    pub(super) fn resolve(&self, reference: &[&str]) -> Columns {
        let (name, qualifier) = reference.split_last()?;
        let is_named = |range: &&Rc<Range>| match *qualifier {
            [] => true,
            [table] => range.name.as_deref() == Some(table),
            [.., schema, table] => {
                (range.schema.as_deref(), range.name.as_deref()) == (Some(schema), Some(table))
            }
        };
        for level in self.levels.iter().rev() {
            let (mut found, mut has_range) = (Vec::new(), false);
            for range in level.iter().filter(is_named) {
                has_range = true;
                let columns = range.columns.as_ref()?.iter();
                found.extend(
                    columns
                        .filter(|(column, _)| name.is_empty() || column == name)
                        .cloned(),
                );
            }
            if !found.is_empty() {
                return Some(found);
            }
            let ends_here = if qualifier.is_empty() {
                name.is_empty()
            } else {
                has_range || level.iter().any(|range| range.name.is_none())
            };
            if ends_here {
                break;
            }
        }
        None
    }

    /// The operand of a reference to one column.
    pub(super) fn column(&self, reference: &[&str]) -> Option<Operand> {
        match self.resolve(reference)?[..] {
            [(_, operand)] if reference.last() != Some(&"") => operand,
            _ => None,
        }
    }
}

/// Applies a list of column aliases.
pub(super) fn renamed(mut columns: Columns, aliases: &[&str]) -> Columns {
    for ((name, _), alias) in columns.iter_mut().flatten().zip(aliases) {
        (*alias).clone_into(name);
    }
    columns
}
