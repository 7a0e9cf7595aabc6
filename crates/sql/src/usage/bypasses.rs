//! Why the connections of an application bypass gcache. Pure.
//!
//! A hook sends the name of a cause and not its text, so that a client cannot dictate advice to an operator.

use std::collections::BTreeMap;

use serde::Deserialize;

const EXPLANATIONS: &str = include_str!("bypasses.txt");

/// Further causes are dropped, and longer arguments are truncated.
const MAX_CAUSES: usize = 64;
const MAX_ARGUMENTS: usize = 2;
const MAX_ARGUMENT_CHARS: usize = 128;

/// The reads that have bypassed gcache for one cause.
#[derive(Debug, Deserialize)]
pub struct Bypass {
    /// Identifies the cause in `bypasses.txt`.
    pub name: String,
    /// The values of the placeholders in the cause's explanation.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The number of reads.
    pub count: u64,
}

impl Bypass {
    /// The cause and the remedy, unless the name is unknown.
    pub fn explain(&self) -> Option<[String; 2]> {
        let fill = |template: &str| {
            let arguments = self.arguments.iter().enumerate();
            arguments.fold(template.to_owned(), |text, (index, argument)| {
                text.replace(&format!("{{{index}}}"), argument)
            })
        };
        Some(templates(&self.name)?.map(fill))
    }
}

fn templates(name: &str) -> Option<[&'static str; 2]> {
    EXPLANATIONS.split("\n\n").find_map(|paragraph| {
        let text = paragraph.strip_prefix(name)?.strip_prefix('\n')?;
        let (cause, remedy) = text.trim_end().split_once('\n')?;
        Some([cause, remedy])
    })
}

/// A remedy can be SQL to paste, so an argument must not end its identifier or statement.
fn sanitize(argument: &str) -> String {
    let is_safe = |it: char| it.is_alphanumeric() || " _$.,-@/{}".contains(it);
    let chars = argument.chars().filter(|it| is_safe(*it));
    chars.take(MAX_ARGUMENT_CHARS).collect()
}

/// Counts by name and arguments. A read can have several causes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Bypasses(BTreeMap<(String, Vec<String>), u64>);

impl Bypasses {
    /// Ignores unknown names, which a newer hook may send.
    pub fn add(&mut self, bypasses: impl IntoIterator<Item = Bypass>) {
        for bypass in bypasses {
            let arguments = bypass.arguments.iter().take(MAX_ARGUMENTS);
            let arguments: Vec<String> = arguments.map(|it| sanitize(it)).collect();
            let key = (bypass.name, arguments);
            if let Some(count) = self.0.get_mut(&key) {
                *count = count.saturating_add(bypass.count);
            } else if self.0.len() < MAX_CAUSES && templates(&key.0).is_some() {
                self.0.insert(key, bypass.count);
            }
        }
    }

    /// Copies the causes, each with its total count.
    pub fn to_vec(&self) -> Vec<Bypass> {
        let all = self.0.iter().map(|((name, arguments), count)| Bypass {
            name: name.clone(),
            arguments: arguments.clone(),
            count: *count,
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_and_their_arguments_are_bounded() {
        let mut bypasses = Bypasses::default();
        for _ in 0..2 {
            bypasses.add((0..2 * MAX_CAUSES).map(|it| Bypass {
                name: "role".into(),
                arguments: vec![format!("{it:é<999}"); 9],
                count: u64::MAX,
            }));
        }
        let kept = bypasses.to_vec();
        assert_eq!((kept.len(), kept[0].count), (MAX_CAUSES, u64::MAX));
        assert_eq!(
            kept[0].arguments.concat().chars().count(),
            MAX_ARGUMENTS * MAX_ARGUMENT_CHARS
        );
    }
}
