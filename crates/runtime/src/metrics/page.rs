//! Generates the tables of docs/reference/metrics.md from the catalogue: `GCACHE_BLESS=1 ./justw test metrics_reference`.

use super::catalogue::{self, Values};

/// Renders the metric tables of docs/reference/metrics.md.
#[must_use]
fn page() -> String {
    let mut page = String::new();
    for part in catalogue::parts() {
        page.push_str(&format!("\n## {}\n\n", part.title));
        if !part.about.is_empty() {
            page.push_str(&format!("{}\n\n", part.about));
        }
        page.push_str("| Metric | Type | Labels | Description |\n|---|---|---|---|\n");
        for metric in part.metrics {
            let labels = metric.labels.iter().map(|label| match label.values {
                Values::These(values) => format!("`{}`: `{}`", label.name, values.join("`, `")),
                Values::Any(_) => format!("`{}`", label.name),
            });
            let labels: Vec<String> = labels.collect();
            let (name, kind, meaning) = (metric.name, metric.kind, metric.meaning);
            let row = format!(
                "| `{name}` | {kind} | {} | {meaning} |\n",
                labels.join("; ")
            );
            page.push_str(&row);
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Separates the introduction from the generated tables.
    const MARKER: &str = "<!-- generated from crates/runtime/src/metrics/catalogue -->\n";

    #[test]
    fn the_metrics_reference_matches_the_catalogue() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/metrics.md"
        );
        let current = std::fs::read_to_string(path).unwrap();
        let (head, tables) = current.split_once(MARKER).expect("the page has the mark");
        if std::env::var_os("GCACHE_BLESS").is_some() {
            std::fs::write(path, format!("{head}{MARKER}{}", page())).unwrap();
            return;
        }
        assert!(
            tables == page(),
            "docs/reference/metrics.md is outdated: run GCACHE_BLESS=1 ./justw test metrics_reference"
        );
    }
}
