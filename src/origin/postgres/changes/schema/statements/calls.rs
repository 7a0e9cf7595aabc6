//! Finds the functions, operators and casts whose results can change without a row change.

use std::collections::BTreeSet;

use postgres_types::Type;

use crate::origin::postgres::changes::schema::session::Session;
use crate::origin::postgres::error::PgError;
use crate::origin::postgres::query::one_shot::Parameter;
use crate::statements::derive::Call;
use crate::topology::model::names::spelling;

/// Built-in functions that are stable only because of output settings, which are fixed for loads.
const STABLE_BUILT_INS: &str = "array_to_json array_to_string concat concat_ws date date_part date_trunc extract format \
    generate_series json_agg json_build_array json_build_object json_object_agg jsonb_agg jsonb_build_array \
    jsonb_build_object jsonb_object_agg length overlaps row_to_json timezone to_char to_json to_jsonb";

/// The calls that may not be immutable, and the OIDs of the user-defined functions that the others may run.
pub(super) async fn resolve(
    session: Session<'_>,
    calls: BTreeSet<Call>,
) -> Result<(BTreeSet<Call>, Vec<u32>), PgError> {
    let parts = calls.iter().map(|call| match call {
        Call::Function(name, arguments) => ("function", name, *arguments as i64),
        Call::Field(name) => ("field", name, 1),
        Call::Operator(name) => ("operator", name, 0),
        Call::Cast(name) => ("cast", name, 0),
    });
    let (kinds, names, arguments): (Vec<_>, Vec<_>, Vec<_>) = parts.collect();
    let allowed: Vec<&str> = STABLE_BUILT_INS.split(' ').collect();
    let parameters: [Parameter<'_>; 4] = [
        (&kinds, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&arguments, Type::INT8_ARRAY),
        (&allowed, Type::TEXT_ARRAY),
    ];
    let rows = session.rows(include_str!("calls.sql"), &parameters).await?;
    let places: BTreeSet<i64> = rows
        .iter()
        .filter(|row| row.get(1))
        .map(|row| row.get(0))
        .collect();
    let functions = rows
        .iter()
        .filter(|row| !places.contains(&row.get(0)))
        .filter_map(|row| row.get::<_, Option<u32>>(2));
    let mutable = (1..).zip(calls).filter(|(place, _)| places.contains(place));
    Ok((mutable.map(|(_, call)| call).collect(), functions.collect()))
}

pub(super) fn refusal(call: &Call) -> String {
    let subject = match call {
        Call::Function(name, _) | Call::Field(name) => format!("the function {}", spelling(name)),
        Call::Operator(name) => format!("the operator {name}"),
        Call::Cast(name) => format!("a cast to {}", spelling(name)),
    };
    format!("it uses {subject}, which is not immutable")
}
