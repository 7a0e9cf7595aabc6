//! The HTML status page, with the process's name, version and readiness checks.

use super::{AdminContext, Check, Readiness};

/// The page header, which reloads the page every 5 s.
const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="refresh" content="5">
<style>
  body { font: 16px/1.5 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem; }
  td { padding: .2rem 1rem .2rem 0; vertical-align: top; }
  .well { color: #1a7f37; }
  .wrong { color: #9a6700; }
  .lacks { color: #cf222e; }
  @media (prefers-color-scheme: dark) { body { background: #111217; color: #ccccdc; } a { color: #6e9fff; } }
</style>
"#;

/// Renders the status page.
pub(super) fn page(role: &AdminContext, readiness: &Readiness) -> String {
    let process_name = escape(&role.who);
    let (class, state) = if readiness.is_ready() {
        ("well", "ready")
    } else {
        ("lacks", "not ready")
    };
    let checks: String = readiness.checks.iter().map(row).collect();
    let targets = match role.targets {
        Some(_) => r#" · <a href="/targets">all processes</a>"#,
        None => "",
    };
    format!(
        r#"{HEAD}<title>gcache {process_name}</title>
<h1>gcache {process_name}</h1>
<p class="{class}"><strong>{state}</strong></p>
<table>
{checks}</table>
<p><a href="/metrics">metrics</a> · <a href="/readyz?verbose">readiness as text</a>{targets}</p>
<p>version {}</p>
"#,
        role.version
    )
}

fn row(check: &Check) -> String {
    let (class, mark) = match (&check.lacks, check.is_wrong) {
        (Some(_), _) => ("lacks", "failed"),
        (None, true) => ("wrong", "warning"),
        (None, false) => ("well", "ok"),
    };
    let text = check.lacks.as_ref().or(check.note.as_ref());
    let text = text.map(|text| escape(text)).unwrap_or_default();
    let name = escape(check.name);
    format!("<tr><td class=\"{class}\">{mark}</td><td>{name}</td><td>{text}</td></tr>\n")
}

/// Escapes text for HTML. Check messages can contain text from peers.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            character => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn the_page_shows_failed_checks_and_escapes_markup() {
        let mut readiness = Readiness::default();
        readiness.check("origin", Ok(Some("<b>postgres</b>".into())));
        let role = AdminContext {
            version: "0.1.0 (dev)",
            who: "node n1".into(),
            ready: Arc::new(Readiness::default),
            targets: None,
        };
        let text = page(&role, &readiness);
        assert!(text.contains("<strong>ready</strong>"), "{text}");
        assert!(text.contains("&lt;b&gt;postgres&lt;/b&gt;"), "{text}");
        assert!(!text.contains("/targets"), "{text}");
        readiness.check("nodes", Err("none is reachable".into()));
        let text = page(&role, &readiness);
        assert!(text.contains("<strong>not ready</strong>"), "{text}");
        assert!(text.contains("none is reachable"), "{text}");
    }
}
