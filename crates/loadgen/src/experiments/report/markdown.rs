//! The report as Markdown, which is also the terminal output. Pure.

use std::fmt::Write;

use super::text::printable;
use super::{Section, hypotheses, summary, tables};
use crate::experiments::analysis::results::Results;

/// Renders a self-contained report: its chart is text, and it links to no other file.
#[must_use]
pub fn render_markdown(results: &Results) -> String {
    let mut text = format!(
        "# {}: {}\n\n{}\n{}\n",
        escape(&results.experiment),
        escape(&summary::headline(results)),
        paragraph(&results.question),
        hypotheses::tally(results),
    );
    if let Some(chart) = summary::chart(results) {
        let chart = chart.text();
        let fence = backticks(&chart, 3);
        let _infallible = write!(text, "\n{fence}text\n{chart}{fence}\n");
    }
    let sections = hypotheses::sections(results)
        .into_iter()
        .chain(tables::sections(results));
    for section in sections.filter(|section| !section.rows.is_empty()) {
        write_section(&mut text, &section);
    }
    let command = printable(&results.command);
    let quote = backticks(&command, 1);
    let padding = if quote.len() > 1 { " " } else { "" };
    let _infallible = write!(
        text,
        "\n## Setup\n\n- command: {quote}{padding}{command}{padding}{quote}\n"
    );
    for (name, value) in tables::setup(results) {
        let _infallible = writeln!(text, "- {}: {}", escape(name), escape(&value));
    }
    text
}

fn write_section(text: &mut String, section: &Section) {
    let _infallible = write!(text, "\n## {}\n\n", section.title);
    if !section.note.is_empty() {
        let _infallible = write!(text, "{}\n\n", paragraph(&section.note));
    }
    *text += &table(&section.headers, &section.rows);
}

/// Renders a table whose rows have one cell per header.
pub(super) fn table(headers: &[impl AsRef<str>], rows: &[Vec<String>]) -> String {
    let mut text = row(headers) + &"|---".repeat(headers.len()) + "|\n";
    text.extend(rows.iter().map(|cells| row(cells)));
    text
}

fn row(cells: &[impl AsRef<str>]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| escape(cell.as_ref())).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Escapes inline markup. Characters that are harmless in their position are not escaped, because the report is also
/// read in a terminal.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let text = printable(text);
    for (index, character) in text.char_indices() {
        let (before, after) = (&text[..index], &text[index + character.len_utf8()..]);
        let is_markup = match character {
            '\\' | '|' | '`' | '*' | '[' | '~' => true,
            '<' => !after.starts_with(' '),
            '&' => after.starts_with(|c: char| c == '#' || c.is_ascii_alphabetic()),
            '_' => {
                !(before.ends_with(char::is_alphanumeric)
                    && after.starts_with(char::is_alphanumeric))
            }
            _ => false,
        };
        if is_markup {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Like [`escape`], for text that starts a line, where it could also open a heading, list, quote or code block.
fn paragraph(text: &str) -> String {
    let text = escape(text);
    let text = text.trim_start();
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = &text[..text.len() - rest.len()];
    let opens_block = if number.is_empty() {
        rest.starts_with(['#', '>', '-', '+', '='])
    } else {
        rest.starts_with(". ") || rest.starts_with(") ")
    };
    if opens_block {
        format!("{number}\\{rest}")
    } else {
        text.to_owned()
    }
}

/// A code delimiter of at least `minimum` backticks that does not occur in `code`.
fn backticks(code: &str, minimum: usize) -> String {
    let runs = code.split(|character| character != '`');
    let max_run = runs.map(str::len).max().unwrap_or(0);
    "`".repeat(minimum.max(max_run + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_text_is_escaped() {
        for (text, expected) in [
            ("<b>a|b</b>\n\u{202e}c", r"\<b>a\|b\</b>  c"),
            ("_a_ ~b~ &lt;", r"\_a\_ \~b\~ \&lt;"),
            ("max_age < 1 & more", "max_age < 1 & more"),
            ("    # a", r"\# a"),
            ("12. a", r"12\. a"),
            ("1.5 s", "1.5 s"),
        ] {
            assert_eq!(paragraph(text), expected);
        }
    }
}
