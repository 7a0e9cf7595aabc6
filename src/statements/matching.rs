//! Finds the listed statement and the arguments that a client's SQL amounts to. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::arguments::array_literal;
use super::derivation::{Derivation, Derived, ParameterType, ValueType};
use super::keys::MAX_REQUEST_BYTES;
use super::shape::{Hole, List, Shape, Value};
use crate::keys::joined;

/// An integer of up to this many digits is exact in every numeric type, including `real`.
const EXACT_DIGITS: usize = 7;

/// The names and holes of a group's statements, by shape.
#[derive(Debug)]
pub(super) struct ShapeIndex(HashMap<String, Vec<(String, Vec<Hole>)>>);

impl ShapeIndex {
    pub(super) fn new(texts: &BTreeMap<String, String>) -> Self {
        let mut index: HashMap<_, Vec<_>> = HashMap::new();
        for (name, sql) in texts {
            if let Some(shape) = Shape::of(sql) {
                index
                    .entry(shape.text)
                    .or_default()
                    .push((name.clone(), shape.holes));
            }
        }
        Self(index)
    }

    pub(super) fn key_of(
        &self,
        derivation: &Derivation,
        sql: &str,
        bound: &[&str],
    ) -> Option<String> {
        // Quotes can make an array longer than its canonical form.
        if bound
            .iter()
            .any(|argument| argument.len() > 2 * MAX_REQUEST_BYTES)
        {
            return None;
        }
        let shape = Shape::of(sql)?;
        self.0.get(&shape.text)?.iter().find_map(|(name, holes)| {
            let derived = derivation.statements.get(name)?.as_ref().ok()?;
            let types = &derived.parameters;
            let mut unifier = Unifier {
                types,
                derived,
                bound,
                targets: vec![None; bound.len()],
                arguments: vec![None; types.len()],
            };
            for (listed, sent) in holes.iter().zip(&shape.holes) {
                unifier.hole(listed, sent)?;
            }
            let arguments = unifier.arguments.iter().map(|it| Some(&*it.as_ref()?.0));
            let parts: Vec<&str> = [Some(&**name)]
                .into_iter()
                .chain(arguments)
                .collect::<Option<_>>()?;
            // PostgreSQL rejects an argument that the statement does not use.
            unifier
                .targets
                .iter()
                .all(Option::is_some)
                .then(|| joined(parts))
        })
    }
}

/// Assigns the values of a client's text to the parameters of a listed statement. Methods return `None` on a conflict.
struct Unifier<'a> {
    types: &'a [ParameterType],
    derived: &'a Derived,
    bound: &'a [&'a str],
    /// The listed value that each bound argument stands for.
    targets: Vec<Option<&'a Value>>,
    /// The argument of each listed parameter, and the client's values that it was made from.
    arguments: Vec<Option<(String, &'a [Value])>>,
}

impl<'a> Unifier<'a> {
    fn hole(&mut self, listed: &'a Hole, sent: &'a Hole) -> Option<()> {
        match (&listed.list, &sent.list, &listed.values[..]) {
            (None, Some(list), [target @ Value::Parameter(index)]) => {
                let texts = sent.values.iter().map(|value| self.text(target, value));
                let elements: BTreeSet<&str> = texts.collect::<Option<_>>()?;
                self.check_list(*index, list, &elements)?;
                self.assign(
                    *index,
                    array_literal(elements.into_iter().map(Some)),
                    &sent.values,
                )
            }
            (None, None, targets) | (Some(_), Some(_), targets)
                if targets.len() == sent.values.len() =>
            {
                let mut pairs = targets.iter().zip(&sent.values);
                pairs.try_for_each(|(target, value)| self.value(target, value))
            }
            _ => None,
        }
    }

    fn value(&mut self, target: &'a Value, value: &'a Value) -> Option<()> {
        let text = self.text(target, value)?;
        match target {
            Value::Parameter(index) => {
                self.assign(*index, text.to_owned(), std::slice::from_ref(value))
            }
            _ => (target == value).then_some(()),
        }
    }

    /// Checks that an `IN` list means the same as an array. PostgreSQL converts a list to the common type of both sides,
    /// such as `real` or `char(n)`, but chooses an operator for the array's own type.
    fn check_list(&self, index: usize, list: &List, elements: &BTreeSet<&str>) -> Option<()> {
        let ParameterType { element, is_array } = *self.types.get(index)?;
        let has_same_type = self.derived.integer_lists.contains(&index)
            || (self.derived.bindings.iter()).any(|it| it.parameters.contains(&index));
        let is_same = match element {
            // Only built-in arrays are recognized, so this admits enums.
            ValueType::Other => !is_array && list.cast.is_none(),
            _ if list.cast.is_none() || has_same_type => true,
            ValueType::Uuid | ValueType::Date => true,
            _ => element.is_integer() && elements.iter().all(|it| it.len() <= EXACT_DIGITS),
        };
        is_same.then_some(())
    }

    /// The text of a client's value, if it means the same in the place of `target`.
    fn text(&mut self, target: &'a Value, value: &'a Value) -> Option<&'a str> {
        match (value, target) {
            (Value::Parameter(index), _) => {
                // A parameter has one type, so all its uses must be one listed parameter.
                let earlier = self.targets.get_mut(*index)?.replace(target);
                let is_consistent = earlier.is_none_or(|it| it == target);
                is_consistent.then_some(self.bound[*index])
            }
            (Value::Integer(text), Value::Parameter(index)) => {
                let element = self.types.get(*index)?.element;
                (element.is_integer() || element == ValueType::Numeric).then_some(text)
            }
            (Value::Integer(text) | Value::Text(text), _) => Some(text),
        }
    }

    fn assign(&mut self, index: usize, text: String, source: &'a [Value]) -> Option<()> {
        let element = self.types.get(index)?.element;
        let Some((earlier, earlier_source)) = &self.arguments[index] else {
            self.arguments[index] = Some((text, source));
            return Some(());
        };
        // Separate values each get their own type, such as `text` and `citext`, whereas the listed parameter has one.
        let is_one_parameter = matches!(source, [Value::Parameter(_)]) && source == *earlier_source;
        let is_integer = |values: &[Value]| values.iter().all(|it| matches!(it, Value::Integer(_)));
        let has_one_meaning =
            element.is_integer() && is_integer(source) && is_integer(earlier_source);
        (*earlier == text && (is_one_parameter || has_one_meaning)).then_some(())
    }
}
