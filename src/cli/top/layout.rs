//! Fits text and tables into a terminal's width, and escapes what a terminal would interpret. Pure.

use ratatui::text::Span;

/// Text columns do not shrink below this width.
const MIN_TEXT_WIDTH: usize = 8;

/// The meaning of a line, which selects its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Normal,
    /// The header row of a table.
    Header,
    Good,
    Bad,
}

/// A line that is safe to print and fits the requested width.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) tone: Tone,
}

impl Line {
    /// Escapes `text`, and truncates it with an ellipsis if it is wider than `max_width`.
    pub(super) fn new(text: &str, tone: Tone, max_width: usize) -> Self {
        let text = truncate(&escape(text), max_width);
        Self { text, tone }
    }
}

/// A table column with its header.
#[derive(Clone, Copy)]
pub(super) enum Column {
    /// Left-aligned, and shortened if the table is too wide.
    Text(&'static str),
    /// Left-aligned, and never shortened.
    Label(&'static str),
    /// Right-aligned, and never shortened.
    Number(&'static str),
}

/// A table row with one cell per column.
pub(super) struct TableRow {
    pub(super) cells: Vec<String>,
    pub(super) tone: Tone,
}

/// Returns the number of terminal columns that `text` occupies.
pub(super) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Escapes control, formatting and combining characters, and backslashes so that the result is unambiguous.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            '"' | '\'' => escaped.push(c),
            _ => escaped.extend(c.escape_debug()),
        }
    }
    escaped
}

/// Takes characters while they fit into `max_width`.
fn take_width(chars: impl Iterator<Item = char>, max_width: usize) -> Vec<char> {
    let mut used = 0;
    let fitting = chars.take_while(|c| {
        used += width(c.encode_utf8(&mut [0; 4]));
        used <= max_width
    });
    fitting.collect()
}

fn truncate(text: &str, max_width: usize) -> String {
    if width(text) <= max_width {
        return text.to_owned();
    }
    let head = take_width(text.chars(), max_width.saturating_sub(1));
    head.into_iter().chain(['…']).collect()
}

/// Shortens `text` in the middle, because task IDs differ at the start and host names and keys at the end.
pub(super) fn elide(text: &str, max_width: usize) -> String {
    if width(text) <= max_width {
        return text.to_owned();
    }
    let head = take_width(text.chars(), max_width / 2);
    let tail = take_width(text.chars().rev(), max_width.saturating_sub(1) / 2);
    let tail = tail.into_iter().rev();
    head.into_iter().chain(['…']).chain(tail).collect()
}

/// Lays out a header and rows within `max_width`.
pub(super) fn table(columns: &[Column], rows: &[TableRow], max_width: usize) -> Vec<Line> {
    let headers = columns.iter().map(|column| match *column {
        Column::Text(header) | Column::Label(header) | Column::Number(header) => header.to_owned(),
    });
    let mut table_rows: Vec<(Vec<String>, Tone)> = vec![(headers.collect(), Tone::Header)];
    for row in rows {
        table_rows.push((
            row.cells.iter().map(|cell| escape(cell)).collect(),
            row.tone,
        ));
    }
    let widest = |index: usize| {
        table_rows
            .iter()
            .map(|(cells, _)| width(&cells[index]))
            .max()
    };
    let mut widths: Vec<usize> = (0..columns.len()).filter_map(widest).collect();
    let total = |widths: &[usize], gap: &str| {
        widths.iter().sum::<usize>() + gap.len() * widths.len().saturating_sub(1)
    };
    let gap = if total(&widths, "  ") <= max_width {
        "  "
    } else {
        " "
    };
    while total(&widths, gap) > max_width {
        let shrinkable = (0..columns.len()).filter(|&index| {
            matches!(columns[index], Column::Text(_)) && widths[index] > MIN_TEXT_WIDTH
        });
        let Some(index) = shrinkable.max_by_key(|&index| widths[index]) else {
            break;
        };
        widths[index] -= 1;
    }
    let mut lines = Vec::new();
    for (cells, tone) in &table_rows {
        let padded: Vec<String> = (0..columns.len())
            .map(|index| pad(&cells[index], columns[index], widths[index]))
            .collect();
        let text = truncate(padded.join(gap).trim_end(), max_width);
        lines.push(Line { text, tone: *tone });
    }
    lines
}

fn pad(cell: &str, column: Column, column_width: usize) -> String {
    let cell = elide(cell, column_width);
    let padding = " ".repeat(column_width.saturating_sub(width(&cell)));
    match column {
        Column::Number(_) => format!("{padding}{cell}"),
        Column::Text(_) | Column::Label(_) => format!("{cell}{padding}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_the_terminal() {
        let line = Line::new("ä'\u{1b}[2J\n\u{9b}\u{202e}\\", Tone::Normal, 80);
        assert_eq!(line.text, r"ä'\u{1b}[2J\n\u{9b}\u{202e}\\");
    }

    #[test]
    fn text_shrinks_before_numbers_and_wide_characters_count_twice() {
        let row = |key: &str| TableRow {
            cells: vec![key.into(), "12345".into()],
            tone: Tone::Normal,
        };
        let rows = [row("user:0000000000017"), row("日本語日本語日本語")];
        let lines = table(&[Column::Text("KEY"), Column::Number("N")], &rows, 16);
        let texts: Vec<&str> = lines.iter().map(|line| line.text.as_str()).collect();
        assert_eq!(
            texts,
            ["KEY            N", "user:…0017 12345", "日本…本語  12345"]
        );
    }
}
