//! The types, functions, operators and casts that statements name, and an approximation of an expression's type. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use serde::Deserialize;

/// The values of `pg_type.typcategory` that an expression may have, as a bit set. It can have too many, never too few. An
/// array, range or domain counts as its element type.
pub(super) type Categories = u128;

/// A flag for a constant or argument whose text is unchanged, and has thus been searched for relative dates.
pub(super) const VERBATIM: Categories = 1;
pub(super) const ANY: Categories = !VERBATIM;
/// A literal or parameter that takes its type from the context.
pub(super) const UNTYPED: Categories = ANY | VERBATIM;
pub(super) const BOOLEAN: Categories = 1 << b'B';
pub(super) const COMPOSITE: Categories = 1 << b'C';
pub(super) const DATE: Categories = 1 << b'D';
pub(super) const NUMBER: Categories = 1 << b'N';
pub(super) const STRING: Categories = 1 << b'S';
/// A named composite type or an anonymous record.
pub(super) const ROW: Categories = COMPOSITE | 1 << b'P';

/// Objects with lower OIDs are built in.
pub(super) const FIRST_USER_OID: u32 = 16_384;

/// The catalog's objects with some names, in every schema, and the types that they refer to.
#[derive(Default, Deserialize)]
pub struct Symbols {
    pub(super) routines: BTreeMap<String, Vec<Routine>>,
    pub(super) types: BTreeMap<u32, Type>,
    /// The user-defined casts, and the implicit ones between categories.
    pub(super) casts: Vec<Cast>,
    /// The functions whose results can change without a row change.
    pub(super) mutable: BTreeSet<u32>,
    pub(super) set_returning: BTreeSet<u32>,
    /// The functions whose bodies a user can replace, each with whether it returns a set.
    pub(super) replaceable: BTreeMap<u32, bool>,
}

impl Default for &Symbols {
    fn default() -> Self {
        static EMPTY: LazyLock<Symbols> = LazyLock::new(Symbols::default);
        &EMPTY
    }
}

/// A function or an operator.
#[derive(Clone, Deserialize)]
pub(super) struct Routine {
    pub(super) is_built_in: bool,
    pub(super) parameters: Vec<u32>,
    pub(super) min_arguments: usize,
    pub(super) is_variadic: bool,
    pub(super) result: u32,
    /// The functions that implement it.
    pub(super) functions: Vec<u32>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Type {
    pub(super) name: String,
    category: u8,
    /// The element type of an array or range, or the base type of a domain.
    element: Option<u32>,
    pub(super) fields: BTreeMap<String, u32>,
    /// The functions in a domain's constraints.
    pub(super) checks: Vec<u32>,
    /// The functions that can run without being named, as in `ORDER BY`.
    pub(super) support: Vec<u32>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Cast {
    pub(super) source: u32,
    pub(super) target: u32,
    pub(super) is_implicit: bool,
    pub(super) is_assignable: bool,
    /// `None` for a built-in or binary cast, and 0 for one through text.
    pub(super) function: Option<u32>,
}

impl Symbols {
    /// The symbols of one statement, which has these names and column types. Those of other statements could change
    /// its analysis, because a field is looked up in every known type.
    pub fn subset(&self, names: &BTreeSet<String>, column_types: Vec<u32>) -> Self {
        let routines = names
            .iter()
            .filter_map(|name| Some((name.clone(), self.routines.get(name)?.clone())));
        let routines: BTreeMap<_, _> = routines.collect();
        let (mut types, mut pending) = (BTreeMap::new(), column_types);
        let named = self.types.iter().filter(|(_, it)| names.contains(&it.name));
        pending.extend(named.map(|(oid, _)| oid));
        pending.extend(self.casts.iter().flat_map(|it| [it.source, it.target]));
        for routine in routines.values().flatten() {
            pending.extend(routine.parameters.iter().chain([&routine.result]));
        }
        while let Some(oid) = pending.pop() {
            if let Some(part) = self.types.get(&oid).filter(|_| !types.contains_key(&oid)) {
                pending.extend(part.element.iter().chain(part.fields.values()));
                types.insert(oid, part.clone());
            }
        }
        Self {
            routines,
            types,
            casts: self.casts.clone(),
            mutable: self.mutable.clone(),
            set_returning: self.set_returning.clone(),
            replaceable: self.replaceable.clone(),
        }
    }

    /// A type, its element type, and so on.
    pub(super) fn elements(&self, oid: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(oid), |oid| self.types.get(oid)?.element)
    }

    pub(super) fn categories(&self, oid: u32) -> Categories {
        match self.types.get(&oid) {
            Some(Type {
                element: Some(element),
                ..
            }) => self.categories(*element),
            Some(it) if it.category != b'P' => 1 << (it.category & 127),
            Some(it) if it.name == "record" => ROW,
            _ => ANY,
        }
    }

    /// A type and all types that its values contain.
    pub(super) fn parts(&self, oid: u32) -> BTreeMap<u32, &Type> {
        let (mut parts, mut pending) = (BTreeMap::new(), vec![oid]);
        while let Some(oid) = pending.pop() {
            if let Some(part) = self.types.get(&oid)
                && parts.insert(oid, part).is_none()
            {
                pending.extend(part.element.iter().chain(part.fields.values()));
            }
        }
        parts
    }

    /// The implicit casts that can convert an argument to a parameter's type.
    pub(super) fn coercions(
        &self,
        argument: Categories,
        parameter: u32,
    ) -> impl Iterator<Item = &Cast> {
        let to = move |oid| self.casts.iter().filter(move |it| it.target == oid);
        let casts = self.elements(parameter).flat_map(to);
        casts.filter(move |it| it.is_implicit && self.categories(it.source) & argument != 0)
    }

    /// Whether PostgreSQL may choose this overload.
    pub(super) fn accepts(&self, routine: &Routine, arguments: &[Categories]) -> bool {
        routine
            .parameters
            .iter()
            .zip(arguments)
            .all(|(oid, argument)| {
                self.categories(*oid) & argument != 0
                    || self.coercions(*argument, *oid).next().is_some()
            })
    }

    /// A polymorphic result has the element type of the arguments in its family, `anyelement` or `anycompatible`.
    pub(super) fn result(&self, routine: &Routine, arguments: &[Categories]) -> Categories {
        let family = |oid: &u32| {
            let name = &self.types.get(oid).filter(|it| it.category == b'P')?.name;
            (name.starts_with("any") && name != "any").then(|| name.starts_with("anycompatible"))
        };
        let (wanted, typed) = (
            family(&routine.result),
            routine.parameters.iter().zip(arguments),
        );
        let related = typed.filter(|(oid, _)| wanted.is_some() && family(oid) == wanted);
        related.fold(self.categories(routine.result), |all, (_, it)| all & it)
    }
}

/// Replaces an empty set, which means that no rule applied.
pub(super) fn or_any(categories: Categories) -> Categories {
    if categories & ANY == 0 {
        ANY
    } else {
        categories
    }
}

/// The categories of a value that can be any of these.
pub(super) fn union(values: impl IntoIterator<Item = Categories>) -> Categories {
    let merge = |all, it| (all | it) & ANY | all & it;
    values.into_iter().reduce(merge).unwrap_or(0)
}

/// The categories of values that PostgreSQL converts to a common type, which requires a common category.
pub(super) fn common(values: &[Categories]) -> Categories {
    or_any(values.iter().fold(UNTYPED, |all, it| all & it))
}
