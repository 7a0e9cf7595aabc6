//! An SVG chart of every ratio and its spread. Pure.
//!
//! The chart has its own background, so it is legible whatever the theme of the page around it.

use super::results::Outcome;

const WIDTH: f64 = 940.0;
const MARGIN: f64 = 14.0;
const ROW_HEIGHT: f64 = 20.0;
const TOP: f64 = 56.0;
const PEER_X: f64 = 285.0;

/// The plot's logarithmic axis runs from 1 / `SPAN` to `SPAN`.
const EQUAL_X: f64 = 615.0;
const HALF_WIDTH: f64 = 145.0;
const SPAN: f64 = 4.0;

const STYLE: &str = "text{font:12px sans-serif;fill:#1f2328}.head{font-weight:bold}.page{fill:#fff}\
    .grid{stroke:#d0d7de}.equal{stroke:#1f2328}.ratio{fill:#0969da;stroke:#0969da}\
    @media(prefers-color-scheme:dark){text{fill:#e6edf3}.page{fill:#0d1117}.grid{stroke:#3d444d}\
    .equal{stroke:#e6edf3}.ratio{fill:#58a6ff;stroke:#58a6ff}}";

/// The position of a ratio, which stops at the ends of the axis.
pub(crate) fn position(ratio: f64) -> f64 {
    EQUAL_X + HALF_WIDTH * ratio.log(SPAN).clamp(-1.0, 1.0)
}

/// Draws one row for each outcome, with a heading wherever the measure changes.
pub(crate) fn draw(outcomes: &[Outcome<'_>]) -> String {
    let (mut rows, mut y) = (String::new(), TOP);
    for section in outcomes.chunk_by(|a, b| a.pairing.measure == b.pairing.measure) {
        let measure = section[0].pairing.measure.name();
        y += ROW_HEIGHT * 1.3;
        rows += &format!("<text class='head' x='{MARGIN}' y='{y:.0}'>{measure}</text>\n");
        for outcome in section {
            y += ROW_HEIGHT;
            rows += &row(outcome, y);
        }
    }
    let height = (y + MARGIN).round();
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' viewBox='0 0 {WIDTH} {height}'>\n\
         <style>{STYLE}</style>\n<rect class='page' width='100%' height='100%'/>\n\
         <text class='head' x='{MARGIN}' y='24'>gcache divided by its peer: median and middle half of the rounds</text>\n{}{rows}</svg>\n",
        axis(height - MARGIN / 2.0)
    )
}

fn axis(bottom: f64) -> String {
    let ticks = [
        (0.25, "≤ 0.25 ×", "grid"),
        (0.5, "0.5 ×", "grid"),
        (1.0, "Equal", "equal"),
        (2.0, "2 ×", "grid"),
        (4.0, "≥ 4 ×", "grid"),
    ];
    let label_y = TOP - 6.0;
    let ticks = ticks.map(|(ratio, label, class)| {
        let x = position(ratio);
        format!(
            "<line class='{class}' x1='{x:.1}' x2='{x:.1}' y1='{TOP}' y2='{bottom}'/>\
             <text x='{x:.1}' y='{label_y}' text-anchor='middle'>{label}</text>\n"
        )
    });
    format!(
        "<text x='{MARGIN}' y='{label_y}'>Load</text><text x='{PEER_X}' y='{label_y}'>Peer</text>\n{}",
        ticks.concat()
    )
}

fn row(outcome: &Outcome<'_>, y: f64) -> String {
    let ratio = outcome.ratio;
    let [lowest, median, highest] = [ratio.lower, ratio.median, ratio.upper].map(position);
    let (middle, figures_x) = (y - 4.0, EQUAL_X + HALF_WIDTH + MARGIN);
    format!(
        "<text x='{MARGIN}' y='{y:.0}'>{}</text><text x='{PEER_X}' y='{y:.0}'>{}</text>\
         <g class='ratio' stroke-width='2'>\
         <line x1='{lowest:.1}' x2='{highest:.1}' y1='{middle:.0}' y2='{middle:.0}'/>\
         <circle cx='{median:.1}' cy='{middle:.0}' r='4'/></g>\
         <text x='{figures_x}' y='{y:.0}'>{ratio}</text>\n",
        outcome.title(),
        outcome.pairing.peer.name(),
    )
}
