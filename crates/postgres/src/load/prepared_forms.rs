//! Rewrites a statement so that its generic plan is as cheap as PostgreSQL's plan for the arguments. Pure.

use gcache_sql::{ParameterType, ValueType};
use gcache_types::sql_lexer::{Kind, Token, tokenize};

/// An upper bound of the length of the longest list among the arguments, and 1 if there is none.
pub(super) fn list_length<'a>(
    parameters: &[ParameterType],
    arguments: impl Iterator<Item = Option<&'a str>>,
) -> usize {
    let lists = parameters
        .iter()
        .zip(arguments)
        .filter(|(it, _)| it.is_array);
    let lengths = lists.map(|(_, text)| match text {
        // The form for single elements would turn these into a list with NULL.
        None | Some("{}") => 2,
        Some(text) => 1 + text.matches(',').count(),
    });
    lengths.max().unwrap_or(1)
}

/// The form of a statement for lists of exactly one element. A generic plan assumes ten elements unless the SQL shows
/// their number, and PostgreSQL would never choose it.
pub(super) fn for_single_elements(sql: &str, parameters: &[ParameterType]) -> String {
    let tokens = tokenize(sql);
    let element_type = |token: &Token<'_>| {
        // Only the lists of these types have a canonical text.
        match parameters
            .get(parameter_index(token)?)
            .filter(|it| it.is_array)?
            .element
        {
            ValueType::Smallint => Some("int2"),
            ValueType::Integer => Some("int4"),
            ValueType::Bigint => Some("int8"),
            // It may be `varchar[]`, and the cast would change the type of its other uses.
            ValueType::Text => {
                (tokens.iter().filter(|it| it.text == token.text).count() == 1).then_some("text")
            }
            ValueType::Uuid => Some("uuid"),
            ValueType::Date => Some("date"),
            ValueType::Numeric | ValueType::Other => None,
        }
    };
    let (mut text, mut copied) = (String::new(), 0);
    for [any, open, list, next] in tokens.array_windows() {
        if any.is("any")
            && open.is("(")
            && next.is_any(&[")", "::"])
            && let Some(element) = element_type(list)
        {
            let array = format!("(ARRAY[({}::pg_catalog.{element}[])[1]])", list.text);
            text.extend([&sql[copied..list.start], &array]);
            copied = list.end();
        }
    }
    text + &sql[copied..]
}

/// The form of a statement with its arguments of `LIMIT` and `OFFSET` as constants, or `None` if it has none. A generic
/// plan assumes a tenth of the rows for each otherwise. The parameter stays in a branch that the planner removes.
pub(super) fn with_constant_limits(sql: &str, arguments: &[Option<&str>]) -> Option<String> {
    let tokens = tokenize(sql);
    let (mut text, mut copied) = (String::new(), 0);
    for (index, [limit, parameter]) in tokens.array_windows().enumerate() {
        if limit.is_any(&["limit", "offset"])
            && (tokens.get(index + 2)).is_none_or(|it| it.is_any(&[")", "limit", "offset"]))
            && let Some(Some(argument)) =
                parameter_index(parameter).and_then(|it| arguments.get(it))
            && let Ok(count) = argument.parse::<u16>()
        {
            let name = parameter.text;
            let constant = format!(" CASE WHEN true THEN {count} ELSE {name}::pg_catalog.int8 END");
            text.extend([&sql[copied..parameter.start], &constant]);
            copied = parameter.end();
        }
    }
    (copied > 0).then(|| text + &sql[copied..])
}

fn parameter_index(token: &Token<'_>) -> Option<usize> {
    let digits = token
        .text
        .get(1..)
        .filter(|_| token.kind == Kind::Parameter);
    digits?.parse::<usize>().ok()?.checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_is_a_small_number_becomes_a_constant() {
        let rewritten = |sql| with_constant_limits(sql, &[Some("20"), Some("1; x"), None]);
        let constant = " CASE WHEN true THEN 20 ELSE $1::pg_catalog.int8 END";
        assert_eq!(
            rewritten("OFFSET $1 LIMIT $1) LIMIT $1 OFFSET $2"),
            Some(format!(
                "OFFSET {constant} LIMIT {constant}) LIMIT {constant} OFFSET $2"
            ))
        );
        for sql in [
            "LIMIT $2",
            "LIMIT $3",
            "LIMIT $1 + 1",
            "OFFSET $1 * 2",
            "LIMIT 5",
            "'LIMIT $1'",
        ] {
            assert_eq!(rewritten(sql), None, "{sql}");
        }
    }

    #[test]
    fn only_typed_lists_after_any_are_rewritten() {
        let parameters = [ValueType::Bigint, ValueType::Other].map(|element| ParameterType {
            element,
            is_array: true,
        });
        assert_eq!(
            for_single_elements(
                "a = ANY($1::int8[]) OR b = ANY($2) OR ANY($1[1:2]) 'ANY($1)' $1",
                &parameters
            ),
            "a = ANY((ARRAY[($1::pg_catalog.int8[])[1]])::int8[]) OR b = ANY($2) OR ANY($1[1:2]) 'ANY($1)' $1"
        );
        let texts = [ParameterType {
            element: ValueType::Text,
            is_array: true,
        }];
        let twice = "v <> ALL($1::varchar[]) AND c = ANY($1)";
        assert_eq!(for_single_elements(twice, &texts), twice);
        assert_ne!(for_single_elements("c = ANY($1)", &texts), "c = ANY($1)");
        let length = |first| list_length(&parameters, [first, Some("{a}")].into_iter());
        assert_eq!(
            [Some("{7}"), Some("{7,8,9}"), Some("{}"), None].map(length),
            [1, 3, 2, 2]
        );
    }
}
