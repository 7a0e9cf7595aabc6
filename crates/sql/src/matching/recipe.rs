//! Describes how a client derives the tags of a result from its own arguments. Pure.

use serde_json::{Value as Json, json};

use super::index::Source;
use super::shape::Value;
use crate::model::derivation::{Binding, Derivation, Derived, ValueType};
use crate::model::keys::{DependencyId, version_key};

/// The recipe for a client's SQL, which is valid with any arguments for as long as its statement is admitted.
///
/// `sources` has the origin of each of the statement's parameters, and `hashes` returns the seed and the bulk tag of a
/// dependency's key without values. `None` unless the statement is admitted.
pub fn describe(
    derivation: &Derivation,
    name: &str,
    sources: &[Source],
    hashes: impl Fn(&[u8]) -> (u32, u32),
) -> Option<Json> {
    let admission = derivation.admission(name)?;
    let derived = derivation.statements.get(name)?.as_ref().ok()?;
    let pairs = derived.bindings.iter().zip(&admission.dependencies);
    let dependencies = pairs.map(|(binding, id)| {
        let (seed, bulk) = hashes(&version_key(DependencyId::Admitted(*id), [].into_iter()));
        let columns = columns(derived, binding, sources).unwrap_or_default();
        json!({"seed": seed, "bulk": bulk, "columns": columns})
    });
    Some(json!({
        "statement": format!("{:016x}", admission.id),
        "dependencies": dependencies.collect::<Json>(),
    }))
}

/// `None` if the client cannot narrow the dependency.
fn columns(derived: &Derived, binding: &Binding, sources: &[Source]) -> Option<Vec<Json>> {
    let column = |index: &usize| {
        let (parameter, source) = (derived.parameters[*index], &sources[*index]);
        let kind = match parameter.element {
            ValueType::Smallint | ValueType::Integer | ValueType::Bigint => "integer",
            ValueType::Text => "text",
            ValueType::Uuid => "uuid",
            ValueType::Date => "date",
            ValueType::Numeric | ValueType::Other => return None,
        };
        let values = source.values.iter().map(|value| match value {
            Value::Parameter(index) => Json::from(*index),
            Value::Integer(text) | Value::Decimal(text) | Value::Text(text) => Json::from(&**text),
        });
        Some(json!({
            "type": kind,
            "array": parameter.is_array && !source.is_list,
            "values": values.collect::<Json>(),
        }))
    };
    binding.parameters.iter().map(column).collect()
}
