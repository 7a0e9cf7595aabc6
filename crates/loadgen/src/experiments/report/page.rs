//! The report as one HTML page that needs no network and no scripts. Pure.

use std::fmt::Write;

use super::chart::escape;
use super::{Section, curves, hypotheses, step_tables, summary, tables};
use crate::experiments::analysis::results::Results;

const STYLE: &str = "
:root{color-scheme:light dark;--ink:#1b1f24;--paper:#fff;--faint:#59636e;--line:#d1d9e0;--good:#1a7f37;--bad:#cf222e}
@media(prefers-color-scheme:dark){:root{--ink:#e6edf3;--paper:#181a1b;--faint:#9198a1;--line:#3d444d;--good:#4ac26b;--bad:#ff7b72}}
body{font:15px/1.5 system-ui,sans-serif;color:var(--ink);background:var(--paper);max-width:76rem;margin:2rem auto;padding:0 1rem}
h1{font-size:1.6rem;line-height:1.3;margin:0}h2{font-size:1.15rem;margin:2.2rem 0 .6rem}.faint{color:var(--faint)}
.wide{overflow-x:auto}table{border-collapse:collapse;width:100%;font-size:.9rem;font-variant-numeric:tabular-nums}
th,td{text-align:left;padding:.35rem .9rem .35rem 0;border-bottom:1px solid var(--line);vertical-align:top}
th{font-weight:600;color:var(--faint);font-size:.85rem}.held{color:var(--good);font-weight:600}.refuted{color:var(--bad);font-weight:600}
.short{white-space:nowrap}.long{min-width:11rem}
svg{max-width:62rem;width:100%;height:auto;display:block}code{font-size:.9em;overflow-wrap:anywhere}
dl{display:grid;grid-template-columns:max-content 1fr;gap:.3rem 1rem}dt{color:var(--faint)}dd{margin:0}
";

/// Cells of up to this many characters are not wrapped.
const SHORT_CELL: usize = 22;

/// Renders the report as a self-contained HTML page.
#[must_use]
pub(super) fn render_page(results: &Results) -> String {
    let name = escape(&results.experiment);
    let headline = escape(&summary::headline(results));
    let mut text = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{name}: {headline}</title>\n<style>{STYLE}</style>\n\
         <p class=\"faint\">gcache {name} experiment · {}</p>\n<h1>{headline}</h1>\n<p>{}</p>\n",
        escape(&results.question),
        hypotheses::tally(results),
    );
    text.extend(summary::chart(results).map(|chart| chart.svg()));
    for section in hypotheses::sections(results) {
        write_section(&mut text, &section);
    }
    if let Some(svg) = curves::timeline(results) {
        let _infallible = write!(
            text,
            "<h2>Timeline</h2>\n<p class=\"faint\">Dashed lines mark the numbered steps in the tables below.{}</p>\n{svg}",
            step_tables::last_run_note(results)
        );
    }
    if let Some(svg) = curves::costs(results) {
        let _infallible = write!(text, "<h2>Hit ratio and cost by node count</h2>\n{svg}");
    }
    for section in tables::sections(results) {
        write_section(&mut text, &section);
    }
    let command = escape(&results.command);
    let _infallible = writeln!(
        text,
        "<h2>Setup</h2>\n<dl>\n<dt>command</dt><dd><code>{command}</code></dd>"
    );
    for (name, value) in tables::setup(results) {
        let _infallible = writeln!(text, "<dt>{}</dt><dd>{}</dd>", escape(name), escape(&value));
    }
    text + "</dl>\n</html>\n"
}

fn write_section(text: &mut String, section: &Section) {
    if section.rows.is_empty() {
        return;
    }
    let _infallible = writeln!(text, "<h2>{}</h2>", section.title);
    if !section.note.is_empty() {
        let _infallible = writeln!(text, "<p class=\"faint\">{}</p>", escape(&section.note));
    }
    text.push_str("<div class=\"wide\"><table>\n<tr>");
    for header in &section.headers {
        let _infallible = write!(text, "<th>{}", escape(header));
    }
    for row in &section.rows {
        text.push_str("\n<tr>");
        for cell in row {
            let _infallible = write!(text, "<td class=\"{}\">{}", class(cell), escape(cell));
        }
    }
    text.push_str("\n</table></div>\n");
}

fn class(cell: &str) -> &'static str {
    match cell {
        "held" => "held",
        _ if cell == "refuted" || cell.ends_with(" (refuted)") => "refuted short",
        _ if cell.chars().count() <= SHORT_CELL => "short",
        _ => "long",
    }
}
