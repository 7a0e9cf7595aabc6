//! Refuses the functions, operators, casts and types whose results can change without a row change. Pure.
//!
//! PostgreSQL reveals the overload that it chooses only in a plan, and planning runs functions. So every overload counts
//! that the categories of the arguments allow.

use super::types::{
    ANY, COMPOSITE, Cast, Categories, DATE, FIRST_USER_OID, NUMBER, ROW, Routine, STRING, UNTYPED,
    VERBATIM, or_any, union,
};
use super::{Refusal, Walker};
use gcache_types::sql_names::spelling;

/// Their values change without a row change in the WAL.
const SYSTEM_COLUMNS: [&str; 5] = ["ctid", "xmin", "xmax", "cmin", "cmax"];

pub(super) fn check_column(name: &str) -> Result<(), Refusal> {
    if SYSTEM_COLUMNS.contains(&name) {
        return Err(format!("it reads the system column {name}"));
    }
    Ok(())
}

pub(super) const DATED_OFFSET: &str = "timetz, whose offset can depend on the current date";

/// Whether the input and output of a built-in type read a catalog that is not watched.
fn reads_catalog(name: &str) -> bool {
    name == "aclitem" || name.starts_with("reg") && !matches!(name, "regconfig" | "regdictionary")
}

impl<'c> Walker<'c> {
    pub(super) fn operator(
        &mut self,
        name: &str,
        operands: &[Categories],
    ) -> Result<Categories, Refusal> {
        // Built-in operators match such operands without a user-defined cast.
        let overloads = self.overloads(name, operands.len());
        let is_exact = [STRING, NUMBER, DATE].iter().any(|category| {
            let fits = |oid: &u32| self.symbols.categories(*oid) == *category;
            operands
                .iter()
                .all(|it| *it == UNTYPED || it & ANY == *category)
                && overloads
                    .iter()
                    .any(|it| it.is_built_in && it.parameters.iter().all(fits))
        });
        self.apply(&format!("the operator {name}"), name, operands, is_exact)
            .map(or_any)
    }

    /// Checks `name(arguments)`. All overloads with that many arguments must be immutable.
    pub(super) fn call(
        &mut self,
        name: &str,
        arguments: &[Categories],
    ) -> Result<Categories, Refusal> {
        let subject = format!("the function {}", spelling(name));
        // The functions behind its operators convert a `time` implicitly.
        if name.contains("timetz") {
            return Err(format!("it uses the type {DATED_OFFSET}"));
        }
        self.time_uses += usize::from(name == "make_time");
        for routine in self.overloads(name, arguments.len()) {
            self.run(&subject, &routine.functions)?;
            if routine.is_built_in {
                self.use_type(routine.result)?;
            }
        }
        let result = match arguments {
            [array] if name == "unnest" => {
                self.apply(&subject, name, arguments, false)? | array & VERBATIM
            }
            // `name(row)` selects a field if no overload accepts the row.
            [value] => match self.attribute(name, *value)? {
                result if *value == UNTYPED => result,
                result => result | self.field(name, *value),
            },
            _ => self.apply(&subject, name, arguments, false)?,
        };
        Ok(or_any(result))
    }

    /// Checks `value.name` or `name(value)` as a call and as a cast. The result is empty if it can be neither.
    pub(super) fn attribute(
        &mut self,
        name: &str,
        value: Categories,
    ) -> Result<Categories, Refusal> {
        // Only a table's own row has system columns. Without symbols, the categories are still unknown.
        if value & ROW == ROW && !self.symbols.types.is_empty() {
            check_column(name)?;
        }
        let mut result = self.apply(
            &format!("the function {}", spelling(name)),
            name,
            &[value],
            false,
        )?;
        for oid in self.types_named(&[name]) {
            // This notation casts neither to a composite type nor from one.
            if value & ANY & !ROW != 0 && self.symbols.types[&oid].fields.is_empty() {
                result |= self.convert(value, oid)?;
            }
        }
        Ok(result)
    }

    /// The categories of a row's field.
    pub(super) fn field(&self, name: &str, row: Categories) -> Categories {
        if row & ANY != COMPOSITE {
            return if row & COMPOSITE == 0 { 0 } else { ANY };
        }
        let fields = self
            .symbols
            .types
            .values()
            .filter_map(|it| it.fields.get(name));
        union(fields.map(|oid| self.symbols.categories(*oid)))
    }

    /// The types that a name may denote.
    fn types_named(&mut self, qualified: &[&str]) -> Vec<u32> {
        let name = qualified.last().copied().unwrap_or_default();
        self.names.insert(name.to_owned());
        let named = self.symbols.types.iter().filter(|(_, it)| it.name == name);
        let oids: Vec<u32> = named.map(|(oid, _)| *oid).collect();
        match (qualified, oids.first()) {
            ([_] | ["pg_catalog", _], Some(oid)) if *oid < FIRST_USER_OID => vec![*oid],
            _ => oids,
        }
    }

    /// Checks the assignment cast that turns a condition into a Boolean, or a limit or subscript into a number.
    pub(super) fn assign(&mut self, value: Categories, target: Categories) -> Result<(), Refusal> {
        if value == UNTYPED {
            return Ok(());
        }
        let symbols = self.symbols;
        let mut casts = symbols.casts.iter().filter(|it| {
            it.is_assignable
                && symbols.categories(it.target) == target
                && symbols.categories(it.source) & value != 0
        });
        casts.try_for_each(|cast| self.user_cast(value, cast))
    }

    /// Checks an explicit cast.
    pub(super) fn convert_to(
        &mut self,
        value: Categories,
        name: &[&str],
    ) -> Result<Categories, Refusal> {
        let mut targets = self.types_named(name).into_iter();
        targets
            .try_fold(0, |all, oid| Ok(all | self.convert(value, oid)?))
            .map(or_any)
    }

    fn convert(&mut self, value: Categories, target: u32) -> Result<Categories, Refusal> {
        let symbols = self.symbols;
        let name = spelling(&symbols.types[&target].name);
        let subject = format!("a cast to {name}");
        self.use_value(target)?;
        for (oid, part) in symbols.parts(target) {
            self.run(&subject, &part.checks)?;
            if value & STRING != 0 {
                self.parse_text(value, oid)?;
            }
            for cast in symbols.casts.iter().filter(|it| it.target == oid) {
                if symbols.categories(cast.source) & value != 0 {
                    self.user_cast(value, cast)?;
                }
            }
        }
        Ok(symbols.categories(target))
    }

    /// Checks the type of a column or of a cast, which the statement certainly handles.
    pub(super) fn use_value(&mut self, oid: u32) -> Result<(), Refusal> {
        for (_, part) in self.symbols.parts(oid).range(..FIRST_USER_OID) {
            // Even a comparison converts an argument without an offset.
            if part.name == "timetz" {
                return Err(format!("it uses the type {DATED_OFFSET}"));
            }
            self.time_uses += usize::from(part.name == "time");
        }
        self.use_type(oid)
    }

    /// Checks a type whose values the statement may handle.
    fn use_type(&mut self, oid: u32) -> Result<(), Refusal> {
        for (oid, part) in self.symbols.parts(oid) {
            let name = spelling(&part.name);
            if oid < FIRST_USER_OID && reads_catalog(&part.name) {
                return Err(format!(
                    "it uses the type {name}, which reads a system catalog"
                ));
            }
            self.run(
                &format!("a comparison or cast of the type {name}"),
                &part.support,
            )?;
        }
        Ok(())
    }

    fn overloads(&mut self, name: &str, count: usize) -> Vec<&'c Routine> {
        self.names.insert(name.to_owned());
        let named = self.symbols.routines.get(name).into_iter().flatten();
        named
            .filter(|it| {
                count >= it.min_arguments && (count <= it.parameters.len() || it.is_variadic)
            })
            .collect()
    }

    /// Checks the overloads that accept these arguments and, unless `is_exact`, the casts to their parameters.
    fn apply(
        &mut self,
        subject: &str,
        name: &str,
        arguments: &[Categories],
        is_exact: bool,
    ) -> Result<Categories, Refusal> {
        let (symbols, mut result) = (self.symbols, 0);
        let overloads = self.overloads(name, arguments.len());
        for routine in overloads.iter().filter(|it| symbols.accepts(it, arguments)) {
            self.run(subject, &routine.functions)?;
            result |= symbols.result(routine, arguments);
            if !routine.is_built_in {
                for oid in routine.parameters.iter().chain([&routine.result]) {
                    self.convert(0, *oid)?;
                }
            }
            for (oid, argument) in routine.parameters.iter().zip(arguments) {
                if *argument != UNTYPED && !(is_exact && routine.is_built_in) {
                    symbols
                        .coercions(*argument, *oid)
                        .try_for_each(|cast| self.user_cast(*argument, cast))?;
                }
            }
        }
        Ok(result)
    }

    fn user_cast(&mut self, value: Categories, cast: &Cast) -> Result<(), Refusal> {
        let name = spelling(&self.symbols.types[&cast.target].name);
        match cast.function {
            Some(0) => self.parse_text(value, cast.target),
            function => self.run(&format!("a cast to {name}"), function.as_slice()),
        }
    }

    /// The input function of a date or time reads the clock for a text such as `now`.
    fn parse_text(&mut self, value: Categories, target: u32) -> Result<(), Refusal> {
        if self.symbols.categories(target) != DATE {
            return Ok(());
        }
        if value & VERBATIM == 0 {
            let name = spelling(&self.symbols.types[&target].name);
            return Err(format!(
                "it casts a value that may be stored text to {name}, which is not immutable"
            ));
        }
        self.parses_dates |= value != UNTYPED;
        Ok(())
    }

    fn run(&mut self, subject: &str, functions: &[u32]) -> Result<(), Refusal> {
        for oid in functions {
            if self.symbols.mutable.contains(oid) {
                return Err(format!("it uses {subject}, which is not immutable"));
            }
            self.joins.has_set_call |= self.symbols.set_returning.contains(oid);
            self.functions
                .extend(self.symbols.replaceable.get_key_value(oid));
        }
        Ok(())
    }
}
