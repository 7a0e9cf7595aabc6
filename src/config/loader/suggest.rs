//! "Did you mean": the nearest known name to an unknown one. Pure.

use strsim::osa_distance;

/// The maximum length of a compared name, because edit distance has quadratic cost. Known names are much shorter.
const MAX_COMPARED_CHARS: usize = 64;

/// Returns a suggestion for the unknown `name`: the nearest of `known`, or a list of all of them.
pub(in crate::config) fn suggest_name<'k>(
    name: &str,
    known: impl Iterator<Item = &'k str> + Clone,
) -> String {
    match nearest(name, known.clone()) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => format!("expected one of {}", known.collect::<Vec<_>>().join(", ")),
    }
}

/// The nearest of `known` whose case-insensitive edit distance from `name` is at most a third of its length.
pub(in crate::config) fn nearest<'k>(
    name: &str,
    known: impl Iterator<Item = &'k str>,
) -> Option<&'k str> {
    if name.chars().take(MAX_COMPARED_CHARS + 1).count() > MAX_COMPARED_CHARS {
        return None;
    }
    let name = name.to_lowercase();
    known
        .map(|candidate| (osa_distance(&name, &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance <= (candidate.len() / 3).max(1))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_similar_name_is_suggested_and_otherwise_all_names_are_listed() {
        let known = ["memory", "grpc_port"];
        assert_eq!(
            suggest_name("memroy", known.into_iter()),
            "did you mean memory?"
        );
        assert_eq!(
            suggest_name("GRPC-PORT", known.into_iter()),
            "did you mean grpc_port?"
        );
        assert_eq!(
            suggest_name("colour", known.into_iter()),
            "expected one of memory, grpc_port"
        );
        assert_eq!(
            suggest_name(&"m".repeat(1_000_000), known.into_iter()),
            "expected one of memory, grpc_port"
        );
    }
}
