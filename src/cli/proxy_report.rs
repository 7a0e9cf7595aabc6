//! `gcache proxy report`: which reads a running proxy prepares or stores, and why it relays the others.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args as ClapArgs;
use serde_json::json;

use super::failure::Failure;
use super::print::{plain, print_json, write};
use super::serve::proxy::{DEFAULT_PORT, host};
use gcache_proxy::{FullReport, Report, ReportedStatement, StoreReport, fetch_report};

/// The limits of the text output.
const MAX_SHOWN_STATEMENTS: usize = 20;
const MAX_SHOWN_CHARS: usize = 220;

/// Of a longer statement, this much of the start is shown. Its end tells more than its list of columns.
const SHOWN_START_CHARS: usize = 60;

#[derive(Debug, ClapArgs)]
pub(super) struct ProxyReport {
    /// Loopback address of the proxy
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into(), value_parser = host)]
    host: IpAddr,
    /// The proxy's port for PostgreSQL clients
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    port: u16,
    /// Print JSON, with up to 200 whole statements
    #[arg(long)]
    json: bool,
}

pub(super) async fn report(args: ProxyReport) -> Result<(), Failure> {
    let address = SocketAddr::new(args.host, args.port);
    let report = (fetch_report(address).await).map_err(|it| {
        Failure::Failed(format!(
            "cannot get the report of a proxy at {address}: {it}"
        ))
    })?;
    if args.json {
        print_json(&json!(report))
    } else {
        write(text(&report).as_bytes(), true)
    }
}

fn text(report: &FullReport) -> String {
    let store = report.store.as_ref().map(|it| store_text(it) + "\n\n");
    let warnings = (report.warnings.iter()).map(|it| format!("warning: {}\n\n", plain(&json!(it))));
    String::from_iter(warnings.chain(store)) + &preparation_text(&report.preparation)
}

fn store_text(report: &StoreReport) -> String {
    let summary = format!(
        "{} of {} repeated reads that take longer than a hit were answered from the store.",
        report.hits,
        report.hits + report.misses
    );
    let statements = report.statements.iter().take(MAX_SHOWN_STATEMENTS);
    statements.fold(summary, |text, it| {
        let reason = (it.reason.as_ref()).map(|it| format!("; last miss: {}", plain(&json!(it))));
        let (sql, reads, reason) = (
            shortened(&it.sql),
            it.hits + it.misses,
            reason.unwrap_or_default(),
        );
        format!("{text}\n\n{sql}\n  {} of {reads} hits{reason}", it.hits)
    })
}

fn preparation_text(report: &Report) -> String {
    if !report.is_preparing {
        return "The proxy runs with --no-prepare.".to_owned();
    } else if report.statements.is_empty() {
        return "No read has repeated on a connection yet. The application's own prepared statements are not counted."
            .to_owned();
    }
    let summary = format!(
        "{} of {} repeated reads ran as prepared statements.",
        report.prepared_executions, report.executions
    );
    let statements = report.statements.iter().take(MAX_SHOWN_STATEMENTS);
    statements.fold(summary, |text, it| text + "\n\n" + &entry(it))
}

fn shortened(sql: &str) -> String {
    let chars = Vec::from_iter(sql.chars());
    let sql = match chars.len().checked_sub(MAX_SHOWN_CHARS) {
        Some(excess @ 1..) => {
            let (start, rest) = chars.split_at(SHOWN_START_CHARS);
            String::from_iter(start.iter().chain(&['…']).chain(&rest[excess..]))
        }
        _ => sql.to_owned(),
    };
    plain(&json!(sql))
}

fn entry(statement: &ReportedStatement) -> String {
    let path = (statement.reason.as_ref()).map_or("prepared".to_owned(), |it| {
        format!("relayed: {}", plain(&json!(it)))
    });
    let times = [
        (statement.prepared_us, "prepared"),
        (statement.original_us, "as sent"),
    ];
    let times =
        times.map(|(micros, path)| micros.map(|it| format!(", {:.3} ms {path}", it as f64 / 1e3)));
    format!(
        "{}\n  {path}\n  {} of {} executions prepared{}",
        shortened(&statement.sql),
        statement.prepared_executions,
        statement.executions,
        String::from_iter(times.into_iter().flatten())
    )
}
