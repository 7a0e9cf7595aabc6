//! An SVG chart of every ratio and its range, relative to its goal. Pure.
//!
//! The chart has its own background, so it is legible whatever the theme of the page around it.

use super::results::Verdict;

const WIDTH: f64 = 940.0;
const MARGIN: f64 = 14.0;
const ROW_HEIGHT: f64 = 20.0;
const TOP: f64 = 56.0;
const PEER_X: f64 = 285.0;

/// The plot's logarithmic axis runs from the goal divided by `SPAN` to the goal multiplied by it.
const GOAL_X: f64 = 615.0;
const HALF_WIDTH: f64 = 145.0;
const SPAN: f64 = 2.0;

const STYLE: &str = "text{font:12px sans-serif;fill:#1f2328}.head{font-weight:bold}.page{fill:#fff}\
    .grid{stroke:#d0d7de}.goal{stroke:#1f2328}.met{fill:#0969da;stroke:#0969da}.missed{fill:#fff;stroke:#bc4c00}\
    @media(prefers-color-scheme:dark){text{fill:#e6edf3}.page{fill:#0d1117}.grid{stroke:#3d444d}\
    .goal{stroke:#e6edf3}.met{fill:#58a6ff;stroke:#58a6ff}.missed{fill:#0d1117;stroke:#f0883e}}";

/// The position of a ratio, which stops at the ends of the axis.
pub(crate) fn position(ratio: f64, goal: f64) -> f64 {
    GOAL_X + HALF_WIDTH * (ratio / goal).log(SPAN).clamp(-1.0, 1.0)
}

/// Draws one row for each verdict, with a heading wherever the measure changes.
pub(crate) fn draw(verdicts: &[Verdict<'_>]) -> String {
    let (mut rows, mut y) = (String::new(), TOP);
    for section in verdicts.chunk_by(|a, b| a.goal.measure == b.goal.measure) {
        let measure = section[0].goal.measure.name();
        y += ROW_HEIGHT * 1.3;
        rows += &format!("<text class='head' x='{MARGIN}' y='{y:.0}'>{measure}</text>\n");
        for verdict in section {
            y += ROW_HEIGHT;
            rows += &row(verdict, y);
        }
    }
    let height = (y + MARGIN).round();
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' viewBox='0 0 {WIDTH} {height}'>\n\
         <style>{STYLE}</style>\n<rect class='page' width='100%' height='100%'/>\n\
         <text class='head' x='{MARGIN}' y='24'>gcache divided by its peer: median and range of the rounds, \
         against the goal</text>\n{}{rows}</svg>\n",
        axis(height - MARGIN / 2.0)
    )
}

fn axis(bottom: f64) -> String {
    let ticks = [
        (0.5, "≤ −50%", "grid"),
        (0.75, "−25%", "grid"),
        (1.0, "Goal", "goal"),
        (1.5, "+50%", "grid"),
        (2.0, "≥ +100%", "grid"),
    ];
    let label_y = TOP - 6.0;
    let ticks = ticks.map(|(share, label, class)| {
        let x = position(share, 1.0);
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

fn row(verdict: &Verdict<'_>, y: f64) -> String {
    let (ratio, goal) = (verdict.ratio, verdict.goal.minimum);
    let [lowest, median, highest] =
        [ratio.lowest, ratio.median, ratio.highest].map(|it| position(it, goal));
    let outcome = if verdict.is_met() { "met" } else { "missed" };
    let (middle, figures_x) = (y - 4.0, GOAL_X + HALF_WIDTH + MARGIN);
    format!(
        "<text x='{MARGIN}' y='{y:.0}'>{}</text><text x='{PEER_X}' y='{y:.0}'>{}</text>\
         <g class='{outcome}' stroke-width='2'>\
         <line x1='{lowest:.1}' x2='{highest:.1}' y1='{middle:.0}' y2='{middle:.0}'/>\
         <circle cx='{median:.1}' cy='{middle:.0}' r='4'/></g>\
         <text x='{figures_x}' y='{y:.0}'>{:.2}, goal {goal}: {outcome}</text>\n",
        verdict.title(),
        verdict.goal.peer.name(),
        ratio.median,
    )
}
