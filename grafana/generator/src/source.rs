//! The format of grafana/panels/*.toml.

use serde::Deserialize;

/// A dashboard.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dashboard {
    pub title: String,
    /// The ID that links use. It must never change.
    pub uid: String,
    /// The question that the dashboard answers, shown at its top.
    pub about: String,
    #[serde(default)]
    pub scope: Scope,
    #[serde(default)]
    pub annotation: Vec<Annotation>,
    pub row: Vec<Row>,
}

/// Determines the variables above the panels.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// A cluster and its processes.
    #[default]
    Processes,
    /// A cluster.
    Cluster,
    /// An experiment whose runs are compared.
    Experiment,
}

/// An annotation, shown in all time series panels.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Annotation {
    pub name: String,
    /// The annotation appears wherever this is nonzero.
    pub expr: String,
    /// May refer to labels: `{{service}}`.
    pub text: String,
    pub color: String,
}

/// Panels under one heading.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    pub title: String,
    pub panel: Vec<Panel>,
}

/// A panel.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Panel {
    pub title: String,
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The Grafana unit ID, or none for plain numbers.
    #[serde(default)]
    pub unit: Option<String>,
    /// In grid columns, of 24.
    pub width: u32,
    /// In grid rows of 38 pixels.
    #[serde(default)]
    pub height: Option<u32>,
    /// What the panel shows, and which values are normal.
    pub description: String,
    #[serde(default)]
    pub queries: Vec<Query>,
    /// The buckets of a histogram, of which P50, P95 and P99 are drawn.
    #[serde(default)]
    pub quantiles: Option<String>,
    /// `COLOR` for the lowest values, then `FROM COLOR`.
    #[serde(default)]
    pub thresholds: Vec<String>,
    /// `NUMBER TEXT COLOR`: a text in place of a number.
    #[serde(default)]
    pub values: Vec<String>,
    #[serde(default)]
    pub stacked: bool,
    #[serde(default)]
    pub logarithmic: bool,
    #[serde(default)]
    pub bars: bool,
    #[serde(default)]
    pub decimals: Option<u32>,
    #[serde(default)]
    pub min: Option<f64>,
    #[serde(default)]
    pub max: Option<f64>,
    /// Whether a table has one row per timestamp instead of per series.
    #[serde(default)]
    pub history: bool,
    /// The column that sorts a table, ascending. By default, the first query sorts it, descending.
    #[serde(default)]
    pub sort_by: Option<String>,
    /// The text to show instead of an empty result, such as "No traffic". A graph with this text hides zeros, unless it
    /// is stacked. A tile shows it only while its processes are up, and also for NaN.
    #[serde(default)]
    pub empty: Option<String>,
    /// Whether a graph or table ignores the Process variable. Tiles always do.
    #[serde(default)]
    pub cluster_wide: bool,
    /// Whether a tile's queries stay correct when every process is down. Other tiles then show a red "No data".
    #[serde(default)]
    pub covers_outage: bool,
    /// The dashboard that the panel links to for details.
    #[serde(default)]
    pub opens: Option<String>,
}

/// The Grafana panel type.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Timeseries,
    Stat,
    Bargauge,
    Table,
    Heatmap,
    StateTimeline,
}

/// A panel's Prometheus query.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Query {
    /// PromQL without the `cluster`, `node` and `group` matchers, which the generator adds.
    pub expr: String,
    /// The series name, which may refer to labels: `{{group}}`. In a table, the column heading.
    #[serde(default)]
    pub legend: String,
    /// The unit of a table's column.
    #[serde(default)]
    pub unit: Option<String>,
    /// Thresholds for this value of a tile or column of a table, instead of the panel's.
    #[serde(default)]
    pub thresholds: Vec<String>,
}

impl Dashboard {
    /// All panels.
    pub fn panels(&self) -> impl Iterator<Item = &Panel> {
        self.row.iter().flat_map(|row| &row.panel)
    }
}

impl Kind {
    /// The type's name in Grafana.
    pub fn name(self) -> &'static str {
        match self {
            Self::Timeseries => "timeseries",
            Self::Stat => "stat",
            Self::Bargauge => "bargauge",
            Self::Table => "table",
            Self::Heatmap => "heatmap",
            Self::StateTimeline => "state-timeline",
        }
    }

    /// The default height.
    pub fn height(self) -> u32 {
        match self {
            Self::Stat => 3,
            Self::Bargauge | Self::StateTimeline => 6,
            Self::Timeseries | Self::Heatmap => 7,
            Self::Table => 8,
        }
    }
}

impl Panel {
    /// The panel's queries, including those for quantiles.
    pub fn asked(&self) -> Vec<Query> {
        let quantile = |(legend, quantile): (&str, &str), buckets: &String| Query {
            expr: format!(
                "histogram_quantile({quantile}, sum by (le) (rate({buckets}[$__rate_interval])))"
            ),
            legend: legend.to_owned(),
            unit: None,
            thresholds: Vec::new(),
        };
        let quantiles = self.quantiles.iter().flat_map(|buckets| {
            let drawn = [("P50", "0.5"), ("P95", "0.95"), ("P99", "0.99")];
            drawn.map(|drawn| quantile(drawn, buckets))
        });
        self.queries.iter().cloned().chain(quantiles).collect()
    }

    /// A full-width panel with one query.
    #[cfg(test)]
    pub fn example(kind: &str, legend: &str, expr: &str) -> Self {
        let head = format!("title = '{kind}'\ntype = '{kind}'\nwidth = 24\ndescription = 'A.'");
        let text = format!("{head}\nqueries = [{{ legend = '{legend}', expr = '{expr}' }}]");
        toml::from_str(&text).expect("a valid panel")
    }
}
