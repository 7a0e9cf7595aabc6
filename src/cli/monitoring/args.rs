//! The arguments of `gcache monitoring`.

use std::path::PathBuf;

use clap::Args as ClapArgs;

use crate::cli::failure::Failure;

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Monitoring {
    /// Output directory, at the path where Prometheus and Grafana will read it; existing files are overwritten
    #[arg(value_name = "DIR")]
    pub(in crate::cli) folder: PathBuf,
    /// Service discovery URL for Prometheus: /targets on any node's admin port
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:2112/targets", value_parser = read_url)]
    pub(in crate::cli) targets: String,
    /// Prometheus URL for Grafana
    #[arg(long, value_name = "URL", default_value = "http://localhost:9090", value_parser = read_url)]
    pub(in crate::cli) prometheus: String,
    // Not a doc comment, because rustdoc warns about bare URLs.
    #[arg(
        help = "Grafana URL for the dashboard links in alerts [env: GCACHE_GRAFANA_URL] [default: http://localhost:3000]"
    )]
    #[arg(long, value_name = "URL", value_parser = read_base_url)]
    grafana_url: Option<String>,
    /// URL of your copy of docs/runbooks.md, for the runbook links in alerts [env: GCACHE_RUNBOOK_URL]
    #[arg(long, value_name = "URL", value_parser = read_url)]
    runbook_url: Option<String>,
    /// Alertmanager address, or none
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:9093", value_parser = read_target)]
    pub(in crate::cli) alertmanager: String,
    /// CloudWatch exporter address, or none
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:5000", value_parser = read_target)]
    pub(in crate::cli) exporter: String,
    /// AWS region for the CloudWatch exporter [env: AWS_REGION] [default: us-east-1]
    #[arg(long, value_name = "NAME", value_parser = read_name)]
    region: Option<String>,
    /// Name of the cluster (cluster.name), and value of the gcache:environment tag on its AWS resources
    #[arg(long, value_name = "NAME", default_value = "gcache", value_parser = read_name)]
    pub(in crate::cli) environment: String,
}

impl Monitoring {
    /// The value that disables an optional service.
    pub(in crate::cli) const NONE: &str = "none";

    pub(in crate::cli) fn grafana_url(&self) -> Result<Option<String>, Failure> {
        or_variable(
            self.grafana_url.as_deref(),
            "GCACHE_GRAFANA_URL",
            read_base_url,
        )
    }

    pub(in crate::cli) fn runbook_url(&self) -> Result<Option<String>, Failure> {
        or_variable(self.runbook_url.as_deref(), "GCACHE_RUNBOOK_URL", read_url)
    }

    pub(in crate::cli) fn region(&self) -> Result<Option<String>, Failure> {
        or_variable(self.region.as_deref(), "AWS_REGION", read_name)
    }
}

/// Returns the flag's value, or else that of the environment variable unless it is empty.
fn or_variable(
    flag: Option<&str>,
    variable: &str,
    read: fn(&str) -> Result<String, String>,
) -> Result<Option<String>, Failure> {
    if let Some(value) = flag {
        return Ok(Some(value.to_owned()));
    }
    let Some(text) = std::env::var_os(variable).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    read(gcache_runtime::config::without_line_ending(
        &text.to_string_lossy(),
    ))
    .map(Some)
    .map_err(|expected| Failure::Usage(format!("{variable} is {text:?}; {expected}")))
}

/// Accepts a name that needs no quoting in YAML.
fn read_name(text: &str) -> Result<String, String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.is_empty() || !text.chars().all(is_valid) {
        return Err("expected letters, digits, '-', '_' and '.'".into());
    }
    Ok(text.to_owned())
}

/// Whether `text` needs no escaping in a YAML or JSON string, or in an alert template.
fn is_literal(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_graphic() && !"\"'`\\{}<>#".contains(c))
}

fn read_url(text: &str) -> Result<String, String> {
    let is_http = text.parse::<http::Uri>().is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
    });
    if !is_http || !is_literal(text) {
        return Err("expected an http:// or https:// URL without a fragment; percent-encode spaces, quotes and braces".into());
    }
    Ok(text.to_owned())
}

/// Accepts a URL to which a path is appended.
fn read_base_url(text: &str) -> Result<String, String> {
    if text.contains('?') {
        return Err("expected a URL without a query".into());
    }
    read_url(text.trim_end_matches('/'))
}

fn read_target(text: &str) -> Result<String, String> {
    let is_address = text.parse::<http::uri::Authority>().is_ok_and(|address| {
        address.port_u16().is_some() && !address.host().is_empty() && !text.contains('@')
    });
    if text == Monitoring::NONE || (is_address && is_literal(text)) {
        return Ok(text.to_owned());
    }
    Err("expected HOST:PORT or none".into())
}
