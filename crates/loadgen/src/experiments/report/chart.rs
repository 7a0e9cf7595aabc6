//! Line charts as SVG: stacked panels that share an x axis, with events as dashed lines. They follow the reader's light
//! or dark color scheme. Pure.

use std::fmt::Write;

use super::text::printable;

pub(super) const WIDTH: f64 = 900.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 30.0;
const TOP: f64 = 60.0;
const PANEL_HEIGHT: f64 = 150.0;
const GAP: f64 = 45.0;

/// The x position of a panel's legend, and the width of one entry.
const LEGEND_LEFT: f64 = 390.0;
const LEGEND_ENTRY_WIDTH: f64 = 98.0;

/// The maximum number of legend entries. Further lines are named only by their tooltips.
const MAX_LEGEND_ENTRIES: usize = 5;

/// Series colors that color-blind readers can distinguish (Okabe and Ito, 2008).
pub(super) const COLORS: [&str; 8] = [
    "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#999933", "#888888",
];

/// Colors of text, background, grid and axes in the light and the dark scheme.
const STYLE: &str = "<style>.c{color-scheme:light dark}.i{fill:#222}.p{fill:#fff}.g{stroke:#ddd}.x{stroke:#888}\
    @media(prefers-color-scheme:dark){.i{fill:#ddd}.p{fill:#181a1b}.g{stroke:#333}.x{stroke:#888}}</style>\n";

/// Where a panel's y axis starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Floor {
    /// At 0.
    Zero,
    /// Just below the smallest value, so that a small drop from 100% is visible.
    Least,
}

/// A time series.
#[derive(Clone, Debug)]
pub(crate) struct Line<'a> {
    /// Its name in the legend; empty for none.
    pub name: &'a str,
    /// The time of each value, in seconds.
    pub at: &'a [f64],
    /// The values.
    pub values: &'a [f64],
}

/// Lines that share a scale.
#[derive(Clone, Debug)]
pub(crate) struct Panel<'a> {
    /// The quantity and its unit.
    pub title: &'a str,
    /// Where the y axis starts.
    pub floor: Floor,
    /// The panel's lines; must not be empty.
    pub lines: Vec<Line<'a>>,
}

/// An event.
#[derive(Clone, Debug)]
pub(crate) struct Mark<'a> {
    /// The time, in seconds.
    pub at: f64,
    /// Written beside its line in the first panel; may be empty.
    pub label: String,
    /// The tooltip of its line.
    pub what: &'a str,
}

/// Draws the panels over seconds; `None` if there is nothing to draw.
#[must_use]
pub(crate) fn draw(title: &str, panels: &[Panel<'_>], marks: &[Mark<'_>]) -> Option<String> {
    draw_with_unit("s", title, panels, marks)
}

/// Like [`draw`], with an x axis in `unit`.
pub(super) fn draw_with_unit(
    unit: &str,
    title: &str,
    panels: &[Panel<'_>],
    marks: &[Mark<'_>],
) -> Option<String> {
    let times = panels.iter().flat_map(|panel| &panel.lines);
    let (from, to) = bounds(times.flat_map(|line| line.at.iter().copied()))?;
    // A value at second n covers the interval from n to n + 1.
    let width = if unit == "s" { 1.0 } else { 0.0 };
    let height = TOP + panels.len() as f64 * (PANEL_HEIGHT + GAP);
    let mut svg = open(height);
    text(&mut svg, (LEFT, 22.0), "start", title);
    for (index, panel) in panels.iter().enumerate() {
        let values = panel.lines.iter().flat_map(|line| line.values);
        let Some((min, max)) = bounds(values.copied()) else {
            continue;
        };
        let low = match panel.floor {
            Floor::Zero => 0.0,
            Floor::Least => min,
        };
        let scale = Scale {
            unit,
            middle: width / 2.0,
            from,
            to: to + width,
            axis: Axis::covering(low, max, 4.0),
            top: TOP + index as f64 * (PANEL_HEIGHT + GAP),
        };
        scale.frame(&mut svg, panel.title);
        legend(&mut svg, panel, scale.top - 6.0);
        scale.marks(&mut svg, marks, index == 0);
        for (line, color) in panel.lines.iter().zip(COLORS.iter().cycle()) {
            scale.line(&mut svg, line, color);
        }
    }
    svg += "</svg>\n";
    Some(svg)
}

/// The opening tag, style and background of an image.
pub(super) fn open(height: f64) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" class=\"c\" \
         font-family=\"sans-serif\" font-size=\"12\">\n{STYLE}\
         <rect width=\"100%\" height=\"100%\" class=\"p\"/>\n"
    )
}

fn legend(svg: &mut String, panel: &Panel<'_>, y: f64) {
    let named = panel.lines.iter().filter(|line| !line.name.is_empty());
    let named = named.zip(COLORS).take(MAX_LEGEND_ENTRIES);
    for (index, (line, color)) in named.enumerate() {
        let x = LEGEND_LEFT + index as f64 * LEGEND_ENTRY_WIDTH;
        let _infallible = writeln!(
            svg,
            "<path d=\"M{x} {}h18\" stroke=\"{color}\" stroke-width=\"2\"/>",
            y - 4.0
        );
        text(svg, (x + 22.0, y), "start", line.name);
    }
}

/// The minimum and the maximum.
fn bounds(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    values.fold(None, |range, value| {
        let (min, max) = range.unwrap_or((value, value));
        Some((f64::min(min, value), f64::max(max, value)))
    })
}

/// An axis with ticks at round numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Axis {
    low: f64,
    high: f64,
    step: f64,
}

/// The tolerance for floating-point rounding.
const EPSILON: f64 = 1e-6;

impl Axis {
    /// An axis that includes `low` and `high` and has about `steps` intervals.
    fn covering(low: f64, high: f64, steps: f64) -> Self {
        let span = if high > low { high - low } else { 1.0 };
        let rough = span / steps;
        let power = 10_f64.powf(rough.log10().floor());
        let factors = [1.0, 2.0, 5.0, 10.0];
        let fits = factors
            .iter()
            .find(|factor| **factor * power >= rough * (1.0 - EPSILON));
        let step = fits.unwrap_or(&10.0) * power;
        Self {
            low: (low / step + EPSILON).floor() * step,
            high: ((low + span) / step - EPSILON).ceil() * step,
            step,
        }
    }

    fn lines(self) -> impl Iterator<Item = f64> {
        let count = ((self.high - self.low) / self.step).round() as u32;
        (0..=count).map(move |n| self.low + f64::from(n) * self.step)
    }
}

/// Maps a panel's values to coordinates.
struct Scale<'a> {
    unit: &'a str,
    /// The offset from a value's x to the middle of the interval that it covers.
    middle: f64,
    from: f64,
    to: f64,
    axis: Axis,
    top: f64,
}

impl Scale<'_> {
    fn x(&self, at: f64) -> f64 {
        LEFT + (at - self.from) / (self.to - self.from) * (WIDTH - LEFT - RIGHT)
    }

    fn y(&self, value: f64) -> f64 {
        let share = (value - self.axis.low) / (self.axis.high - self.axis.low);
        self.top + PANEL_HEIGHT * (1.0 - share)
    }

    fn frame(&self, svg: &mut String, title: &str) {
        text(svg, (LEFT, self.top - 6.0), "start", title);
        for value in self.axis.lines() {
            let y = self.y(value);
            rule(svg, (LEFT, y), (WIDTH - RIGHT, y), "g");
            let label = round(value, self.axis.step);
            text(svg, (LEFT - 6.0, y + 4.0), "end", &label);
        }
        let times = Axis::covering(self.from, self.to, 12.0);
        let bottom = self.top + PANEL_HEIGHT;
        for at in times
            .lines()
            .filter(|at| (self.from..=self.to).contains(at))
        {
            let x = self.x(at);
            rule(svg, (x, bottom), (x, bottom + 4.0), "x");
            let label = format!("{} {}", round(at, times.step), self.unit);
            text(svg, (x, bottom + 16.0), "middle", &label);
        }
    }

    /// Draws a dashed line for each event.
    fn marks(&self, svg: &mut String, marks: &[Mark<'_>], is_labelled: bool) {
        for (index, mark) in marks.iter().enumerate() {
            let (x, bottom) = (self.x(mark.at), self.top + PANEL_HEIGHT);
            let _infallible = writeln!(
                svg,
                "<path d=\"M{x:.1} {:.1}V{bottom:.1}\" class=\"x\" stroke-dasharray=\"4 3\">\
                 <title>{:.1} s: {}</title></path>",
                self.top,
                mark.at,
                escape(mark.what)
            );
            if is_labelled && !mark.label.is_empty() {
                // Staggered, so that neighboring labels do not overlap.
                let y = bottom - 5.0 - 14.0 * (index % 4) as f64;
                text(svg, (x + 3.0, y), "start", &mark.label);
            }
        }
    }

    fn line(&self, svg: &mut String, line: &Line<'_>, color: &str) {
        let points = line.at.iter().zip(line.values);
        // Center each point in its interval.
        let points = points
            .map(|(at, value)| format!("{:.1},{:.1}", self.x(at + self.middle), self.y(*value)));
        let points: Vec<_> = points.collect();
        let _infallible = writeln!(
            svg,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"1.6\">\
             <title>{}</title></polyline>",
            points.join(" "),
            escape(line.name)
        );
    }
}

fn rule(svg: &mut String, from: (f64, f64), to: (f64, f64), class: &str) {
    let _infallible = writeln!(
        svg,
        "<path d=\"M{:.1} {:.1}L{:.1} {:.1}\" class=\"{class}\"/>",
        from.0, from.1, to.0, to.1
    );
}

/// Appends escaped text at a position.
pub(super) fn text(svg: &mut String, at: (f64, f64), anchor: &str, content: &str) {
    let _infallible = writeln!(
        svg,
        "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"{anchor}\" class=\"i\">{}</text>",
        at.0,
        at.1,
        escape(content)
    );
}

/// Formats a tick value with as many decimals as `step` requires.
fn round(value: f64, step: f64) -> String {
    let digits = usize::from(step < 1.0) + usize::from(step < 0.1);
    format!("{value:.digits$}")
}

/// Escapes text for SVG and HTML. XML does not allow control characters.
pub(super) fn escape(content: &str) -> String {
    let content = printable(content)
        .replace('&', "&amp;")
        .replace('<', "&lt;");
    content.replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grid_lines_are_round_numbers_that_enclose_the_data() {
        for (low, high, expected) in [
            (0.0, 37.0, [0.0, 40.0, 10.0]),
            (81.3, 94.1, [80.0, 95.0, 5.0]),
            (93.1, 93.9, [93.0, 94.0, 0.2]),
            (5.0, 5.0, [5.0, 6.0, 0.5]),
        ] {
            let axis = Axis::covering(low, high, 4.0);
            let actual = [axis.low, axis.high, axis.step];
            let is_near = actual
                .iter()
                .zip(expected)
                .all(|(a, b)| (a - b).abs() < 1e-9);
            assert!(is_near, "{low} to {high}: {axis:?}");
        }
    }

    #[test]
    fn text_is_escaped_in_the_svg() {
        let mut svg = String::new();
        text(&mut svg, (1.0, 2.0), "end", "a < b & c");
        assert!(svg.contains(">a &lt; b &amp; c</text>"), "{svg}");
    }
}
