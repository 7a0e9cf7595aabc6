//! Limits the nesting depth and alias expansion of a YAML file. Pure.
//!
//! The YAML loader has no such limits: it recurses for each level and copies each alias.

use std::collections::HashMap;

use yaml_rust2::parser::{Event, Parser};

/// The maximum nesting depth of lists and maps. Prometheus rules need six levels.
const MAX_DEPTH: usize = 32;

/// The memory limit for the copies that anchors and aliases cause.
const MAX_COPIED_BYTES: usize = 4 << 20;

/// The approximate memory of a loaded value, without its text.
const NODE_BYTES: usize = 128;

/// Checks that `text` can be loaded with a bounded stack, and with memory in proportion to its length.
///
/// # Errors
/// A syntax error, or the limit that is exceeded, with its line.
pub(super) fn check(text: &str) -> Result<(), String> {
    let mut parser = Parser::new_from_str(text);
    // Each open list or map: its anchor, and the value of `total` where it starts.
    let mut open = Vec::new();
    let mut anchored_bytes = HashMap::<usize, usize>::new();
    let (mut total, mut copied) = (0_usize, 0_usize);
    loop {
        let (event, marker) = parser.next_token().map_err(|error| error.to_string())?;
        let start = total;
        let completed = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, start));
                total += NODE_BYTES;
                None
            }
            Event::SequenceEnd | Event::MappingEnd => open.pop(),
            Event::Scalar(value, _, anchor, _) => {
                total += NODE_BYTES + value.len();
                Some((anchor, start))
            }
            Event::Alias(anchor) => {
                total += anchored_bytes.get(&anchor).unwrap_or(&NODE_BYTES);
                copied += total - start;
                None
            }
            _ => None,
        };
        // Anchors are numbered from 1.
        if let Some((anchor @ 1.., start)) = completed {
            anchored_bytes.insert(anchor, total - start);
            copied += total - start;
        }
        let line = marker.line();
        if open.len() > MAX_DEPTH {
            return Err(format!(
                "line {line}: lists and maps are nested more than {MAX_DEPTH} levels deep"
            ));
        }
        if copied > MAX_COPIED_BYTES {
            let mib = MAX_COPIED_BYTES >> 20;
            return Err(format!(
                "line {line}: anchors and aliases expand to more than {mib} MiB; use fewer of them"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Prices;
    use crate::config::prices::BUILT_IN;

    #[test]
    fn deep_nesting_is_an_error() {
        for level in ["- ", "? "] {
            let error = Prices::read(&level.repeat(30_000)).unwrap_err();
            assert!(error.contains("nested more than 32 levels"), "{error}");
        }
    }

    #[test]
    fn aliases_that_expand_exponentially_are_an_error() {
        let levels = (1..20).map(|level| format!("- &a{level} [*a{0}, *a{0}]\n", level - 1));
        let error = Prices::read(&format!("- &a0 x\n{}", levels.collect::<String>())).unwrap_err();
        assert!(error.contains("expand to more than 4 MiB"), "{error}");
    }

    #[test]
    fn ordinary_aliases_are_accepted() {
        let text = format!("{BUILT_IN}\nfirst: &labels {{ team: cache }}\nsecond: *labels\n");
        assert_eq!(Prices::read(&text), Ok(Prices::ours()));
    }
}
