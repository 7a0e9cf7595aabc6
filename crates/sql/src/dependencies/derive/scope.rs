//! Name resolution. A name that cannot be resolved with certainty resolves to nothing. Pure.

use std::cell::OnceCell;
use std::rc::Rc;

use pg_query::protobuf::CommonTableExpr;

use super::types::{ANY, Categories, ROW, or_any, union};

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
    /// What is known about the columns' types, even where `columns` is `None`.
    pub(super) fields: Vec<Field>,
    /// The result of a function, which the item's name denotes in place of a row.
    pub(super) scalar: Option<Categories>,
}

impl Range {
    fn is_named(&self, qualifier: &[&str]) -> bool {
        match *qualifier {
            [] => true,
            [table] => self.name.as_deref() == Some(table),
            [.., schema, table] => {
                (self.schema.as_deref(), self.name.as_deref()) == (Some(schema), Some(table))
            }
        }
    }

    pub(super) fn any_column(&self) -> Categories {
        or_any(union(self.fields.iter().map(|it| it.categories)))
    }

    /// Applies a list of column aliases.
    pub(super) fn renamed(mut self, aliases: &[&str]) -> Self {
        for ((name, _), alias) in self.columns.iter_mut().flatten().zip(aliases) {
            (*alias).clone_into(name);
        }
        if !aliases.is_empty() && self.fields.iter().any(Field::is_wildcard) {
            // The positions are unknown, so any column may have lost its name.
            self.fields
                .iter_mut()
                .for_each(|it| WILDCARD.clone_into(&mut it.name));
            self.fields
                .splice(..0, aliases.iter().map(|_| Field::new("", ANY)));
        }
        for (field, alias) in self.fields.iter_mut().zip(aliases) {
            (*alias).clone_into(&mut field.name);
        }
        self
    }
}

/// The name of a field that stands for any number of columns.
pub(super) const WILDCARD: &str = "*";

/// The type of a column.
#[derive(Clone, Debug)]
pub(super) struct Field {
    /// Empty if it is unknown.
    pub(super) name: String,
    pub(super) categories: Categories,
    /// Set for a column of a table.
    pub(super) type_oid: Option<u32>,
}

impl Field {
    pub(super) fn new(name: &str, categories: Categories) -> Self {
        Self {
            name: name.to_owned(),
            categories,
            type_oid: None,
        }
    }

    pub(super) fn is_wildcard(&self) -> bool {
        self.name == WILDCARD
    }
}

/// Everything that a column reference may denote.
#[derive(Default)]
pub(super) struct Lookup {
    pub(super) categories: Categories,
    /// The types of the table columns that it may read.
    pub(super) types: Vec<u32>,
    /// Whether an ordinary column has its name.
    pub(super) is_column: bool,
    /// The categories of `x`, if `x.f` may stand for `f(x)`.
    pub(super) receiver: Categories,
}

pub(super) type Ranges = Vec<Rc<Range>>;

/// A CTE, linked to those that were declared before it.
pub(super) struct Cte<'t> {
    pub(super) definition: &'t CommonTableExpr,
    pub(super) is_recursive: bool,
    /// The output of a recursive CTE's first term, once that has been walked.
    pub(super) fields: OnceCell<Vec<Field>>,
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
            fields: OnceCell::new(),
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
        let is_named = |range: &&Rc<Range>| range.is_named(qualifier);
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

    /// For each level from the innermost, the ranges that a qualifier may denote.
    fn candidates(&self, qualifier: &[&str]) -> Vec<Vec<&Range>> {
        let mut levels = Vec::new();
        for level in self.levels.iter().rev() {
            let ranges = level.iter().map(|it| &**it);
            let (named, mut others): (Vec<_>, Vec<_>) =
                ranges.partition(|it| it.is_named(qualifier));
            others.retain(|it| it.name.is_none() && it.scalar.is_some());
            let is_last = !named.is_empty() && !qualifier.is_empty();
            levels.push(if named.is_empty() { others } else { named });
            if is_last {
                break;
            }
        }
        levels
    }

    /// The fields of `qualifier.*`.
    pub(super) fn expand(&self, qualifier: &[&str]) -> Vec<Field> {
        let mut levels = self.candidates(qualifier).into_iter();
        match levels.find(|it| !it.is_empty()) {
            Some(ranges) if ranges.iter().all(|it| it.is_named(qualifier)) => {
                ranges.iter().flat_map(|it| it.fields.clone()).collect()
            }
            _ => vec![Field::new(WILDCARD, ANY)],
        }
    }

    /// Unlike [`Self::resolve`], this includes what a reference only may denote.
    pub(super) fn lookup(&self, reference: &[&str]) -> Lookup {
        let (name, qualifier) = reference.split_last().unwrap_or((&"", &[]));
        let (mut found, mut fields) = (Lookup::default(), Vec::new());
        for ranges in self.candidates(qualifier) {
            let all = ranges.iter().flat_map(|it| &it.fields);
            let named = all.clone().filter(|it| name.is_empty() || it.name == *name);
            found.is_column = named.clone().next().is_some();
            if found.is_column {
                fields.extend(named);
                break;
            }
            fields.extend(all.filter(|it| it.name.is_empty() || it.is_wildcard()));
            if !qualifier.is_empty() {
                found.receiver |= union(ranges.iter().map(|it| it.scalar.unwrap_or(ROW))) & ANY;
            }
        }
        found.categories = union(fields.iter().map(|it| it.categories));
        if name.is_empty() {
            found.categories |= ROW;
        } else if !found.is_column {
            // It may read a whole row.
            let row = if qualifier.is_empty() {
                reference
            } else {
                qualifier
            };
            for range in self.candidates(row).concat() {
                fields.extend(&range.fields);
                if qualifier.is_empty() {
                    let value = range.scalar.unwrap_or(ROW) | range.any_column();
                    found.categories = union([found.categories, value]);
                }
            }
        }
        found.types = fields.iter().filter_map(|it| it.type_oid).collect();
        found
    }
}
