//! Formats the summary that precedes the question of `gcache setup`. Pure.

use gcache_types::escape;

const WIDTH: usize = 100;
const LABEL_WIDTH: usize = 10;

/// The limits that keep a summary on one screen.
const MAX_NAMES_BYTES: usize = 44;
const MAX_ITEMS: usize = 5;
const MAX_WARNINGS: usize = 3;

const SEE_ALL: &str = "--dry-run lists all";

/// Labelled rows, and warnings.
pub(super) struct Summary {
    /// Whether nothing is abridged.
    is_complete: bool,
    pub(super) text: String,
    pub(super) warnings: Vec<String>,
}

pub(super) fn tables(count: usize) -> String {
    format!("{count} table{}", if count == 1 { "" } else { "s" })
}

impl Summary {
    pub(super) fn new(title: &str, is_complete: bool) -> Self {
        Self {
            is_complete,
            text: format!("{}\n", escape::line(title)),
            warnings: Vec::new(),
        }
    }

    /// The first few names, and the number of the others.
    pub(super) fn names(&self, names: &[String]) -> String {
        let mut bytes = 0;
        let shown = names.iter().take_while(|it| {
            bytes += it.len() + 2;
            self.is_complete || bytes <= MAX_NAMES_BYTES
        });
        match names.split_at_checked(shown.count().max(1)) {
            Some((shown, rest)) if rest.len() > 1 => {
                format!("{} and {} more", shown.join(", "), rest.len())
            }
            _ => names.join(", "),
        }
    }

    /// Adds a row in which each item starts a line. A row without items is omitted.
    pub(super) fn row(&mut self, mut label: &str, items: Vec<String>) {
        for item in self.abridged(items, MAX_ITEMS, "entries") {
            let mut line = format!("{:LABEL_WIDTH$}", std::mem::take(&mut label));
            for (index, word) in escape::line(&item).split(' ').enumerate() {
                if index > 0 && line.len() + word.len() > WIDTH {
                    self.text.extend([line.trim_end(), "\n"]);
                    line = " ".repeat(LABEL_WIDTH + 2);
                }
                line.extend([word, " "]);
            }
            self.text.extend([line.trim_end(), "\n"]);
        }
    }

    pub(super) fn locks(&mut self, exclusive: usize) {
        let text = if exclusive == 0 {
            "None that blocks a query.".to_owned()
        } else {
            format!(
                "Exclusive on {}, one at a time. A transaction is delayed by less than 1 s, which can \
                 exceed a timeout that its client sets. On a standby, each lock can stall or cancel queries.",
                tables(exclusive)
            )
        };
        self.row("Locks", vec![text]);
    }

    pub(super) fn warn(&mut self, warnings: Vec<String>) {
        self.warnings = self.abridged(warnings, MAX_WARNINGS, "warnings");
    }

    fn abridged(&self, mut items: Vec<String>, limit: usize, noun: &str) -> Vec<String> {
        if !self.is_complete && items.len() > limit + 1 {
            let more = format!("{} more {noun}; {SEE_ALL}", items.len() - limit);
            items.splice(limit.., [more]);
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_summary_grows_with_its_input() {
        let names: Vec<_> = (0..1000).map(|it| format!("table\x1b\n{it}")).collect();
        for is_complete in [false, true] {
            let mut summary = Summary::new("title", is_complete);
            summary.row("Tables", vec![summary.names(&names)]);
            summary.row("Left out", names.clone());
            summary.warn(names.clone());
            assert_eq!(
                summary.text.lines().count() + summary.warnings.len() > 12,
                is_complete
            );
            assert!(
                summary
                    .text
                    .lines()
                    .all(|it| it.len() <= WIDTH && !it.contains('\x1b'))
            );
        }
    }
}
