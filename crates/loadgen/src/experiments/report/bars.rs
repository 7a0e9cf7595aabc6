//! Horizontal bar charts, as SVG and as text. Pure.

use std::fmt::Write;

use super::chart::{COLORS, WIDTH, open, text};
use super::text::wrap;

/// Characters per line of a label.
const LABEL_COLUMNS: usize = 42;

/// The line length of a text chart.
const TEXT_COLUMNS: usize = 80;

/// The minimum length of the longest bar in a text chart.
const BAR_COLUMNS_MIN: usize = 10;

/// The SVG layout, in pixels.
const BARS_LEFT: f64 = 290.0;
const BAR_LENGTH_MAX: f64 = 450.0;
const BARS_TOP: f64 = 58.0;
const LINE_HEIGHT: f64 = 15.0;
const GROUP_GAP: f64 = 9.0;
const LEGEND_ENTRY_WIDTH: f64 = 120.0;

/// A chart with one group of bars per case.
#[derive(Clone, Debug)]
pub(super) struct BarChart {
    pub(super) title: String,
    /// The name of each bar of a group.
    pub(super) series: Vec<String>,
    /// Whether the scale is logarithmic, which suits counts.
    pub(super) is_logarithmic: bool,
    pub(super) groups: Vec<Group>,
}

/// The bars of one case, in the order of [`BarChart::series`].
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) label: String,
    pub(super) bars: Vec<Bar>,
}

/// A value, and the text that follows its bar.
#[derive(Clone, Debug)]
pub(super) struct Bar {
    pub(super) value: f64,
    pub(super) label: String,
}

impl BarChart {
    fn bars(&self) -> impl Iterator<Item = &Bar> {
        self.groups.iter().flat_map(|group| &group.bars)
    }

    /// A bar's length relative to the longest one, from 0 to 1.
    fn length(&self, bar: &Bar) -> f64 {
        let scale = |value: f64| {
            if self.is_logarithmic {
                value.max(0.0).ln_1p()
            } else {
                value.max(0.0)
            }
        };
        let lengths = self.bars().map(|bar| scale(bar.value));
        scale(bar.value) / lengths.fold(f64::MIN_POSITIVE, f64::max)
    }

    /// Draws the chart for a terminal. Every value above 0 has a visible bar.
    pub(super) fn text(&self) -> String {
        let width = |text: &String| text.chars().count();
        let labels = self
            .groups
            .iter()
            .flat_map(|group| wrap(&group.label, LABEL_COLUMNS));
        let label_width = labels.map(|line| width(&line)).max().unwrap_or(0);
        let name_width = self.series.iter().map(width).max().unwrap_or(0);
        let value_width = self.bars().map(|bar| width(&bar.label)).max().unwrap_or(0);
        let columns = TEXT_COLUMNS.saturating_sub(label_width + name_width + value_width + 4);
        let columns = columns.max(BAR_COLUMNS_MIN) as f64;
        let mut chart = format!("{}\n\n", self.title);
        for group in &self.groups {
            let label = wrap(&group.label, LABEL_COLUMNS);
            for index in 0..label.len().max(group.bars.len()) {
                let mut line = format!(
                    "{:label_width$}",
                    label.get(index).map_or("", String::as_str)
                );
                if let Some((bar, name)) = group.bars.get(index).zip(self.series.get(index)) {
                    let blocks = "█".repeat((self.length(bar) * columns).ceil() as usize);
                    let _infallible = write!(line, "  {name:name_width$} {blocks} {}", bar.label);
                }
                let _infallible = writeln!(chart, "{}", line.trim_end());
            }
        }
        chart
    }

    /// Draws the chart as an SVG image.
    pub(super) fn svg(&self) -> String {
        let mut body = String::new();
        text(&mut body, (10.0, 20.0), "start", &self.title);
        for (index, (name, color)) in self.series.iter().zip(COLORS.iter().cycle()).enumerate() {
            let x = BARS_LEFT + index as f64 * LEGEND_ENTRY_WIDTH;
            let x = x.min(WIDTH - LEGEND_ENTRY_WIDTH);
            rectangle(&mut body, x, 32.0, 12.0, color);
            text(&mut body, (x + 17.0, 42.0), "start", name);
        }
        let mut top = BARS_TOP;
        for group in &self.groups {
            let label = wrap(&group.label, LABEL_COLUMNS);
            let lines = label.len().max(group.bars.len());
            // Center the label and the bars vertically relative to each other.
            let y = |index: usize, count: usize| {
                top + LINE_HEIGHT * (index as f64 + (lines - count) as f64 / 2.0)
            };
            for (index, line) in label.iter().enumerate() {
                text(
                    &mut body,
                    (BARS_LEFT - 10.0, y(index, label.len()) + 10.0),
                    "end",
                    line,
                );
            }
            for (index, (bar, color)) in group.bars.iter().zip(COLORS.iter().cycle()).enumerate() {
                let y = y(index, group.bars.len());
                let length = (self.length(bar) * BAR_LENGTH_MAX).ceil();
                rectangle(&mut body, BARS_LEFT, y, length, color);
                text(
                    &mut body,
                    (BARS_LEFT + length + 5.0, y + 10.0),
                    "start",
                    &bar.label,
                );
            }
            top += LINE_HEIGHT * lines as f64 + GROUP_GAP;
        }
        format!("{}{body}</svg>\n", open(top))
    }
}

fn rectangle(svg: &mut String, x: f64, y: f64, width: f64, color: &str) {
    let _infallible = writeln!(
        svg,
        "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"12\" fill=\"{color}\"/>"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chart(values: &[f64]) -> BarChart {
        let group = |value: &f64| Group {
            label: "a <b>".into(),
            bars: vec![Bar {
                value: *value,
                label: value.to_string(),
            }],
        };
        BarChart {
            title: "title".into(),
            series: vec!["failed".into()],
            is_logarithmic: false,
            groups: values.iter().map(group).collect(),
        }
    }

    #[test]
    fn only_zero_has_no_bar_and_the_longest_fills_the_line() {
        let text = chart(&[0.0, 1.0, 9000.0]).text();
        let lines: Vec<&str> = text.lines().skip(2).collect();
        let blocks: Vec<_> = lines.iter().map(|line| line.matches('█').count()).collect();
        assert_eq!(blocks[..2], [0, 1]);
        assert_eq!(lines[2].chars().count(), TEXT_COLUMNS);
    }

    #[test]
    fn a_chart_of_zeros_is_valid_and_its_labels_are_escaped() {
        let svg = chart(&[0.0]).svg();
        assert!(svg.contains("a &lt;b>") && !svg.contains("NaN"), "{svg}");
    }
}
