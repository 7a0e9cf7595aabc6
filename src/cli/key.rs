//! `gcache get` and `gcache del`: one key, through a frontend.

use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args as ClapArgs;
use http::Method;

use super::args::help::FRONTEND;
use super::args::{Visitor, duration};
use super::failure::Failure;
use super::print::{write, write_raw};
use super::security;
use crate::client::{Answer, Bounds, OF_COMMANDS, ask_as, key_url};

/// Where a command finds a frontend.
#[derive(Debug, ClapArgs)]
pub(super) struct Url {
    /// Frontend base URL
    #[arg(long, default_value = "http://127.0.0.1:9999", help_heading = FRONTEND)]
    pub(super) url: String,
    #[command(flatten)]
    pub(super) visitor: Visitor,
    /// Request timeout
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration, help_heading = FRONTEND)]
    pub(super) timeout: Duration,
}

#[derive(Debug, ClapArgs)]
pub(super) struct Get {
    /// Cache group
    pub(super) group: String,
    /// Key to look up
    pub(super) key: std::ffi::OsString,
    #[command(flatten)]
    pub(super) url: Url,
}

#[derive(Debug, ClapArgs)]
pub(super) struct Del {
    /// Cache group
    pub(super) group: String,
    /// Key to invalidate
    pub(super) key: std::ffi::OsString,
    /// Expire the value instead: it can still be served within the group's stale windows while it is refreshed
    #[arg(long)]
    pub(super) expire: bool,
    #[command(flatten)]
    pub(super) url: Url,
}

pub(super) async fn get(args: Get) -> Result<(), Failure> {
    let answer = request(Method::GET, &args.url, &args.group, args.key.as_bytes(), "").await?;
    if std::io::stdout().is_terminal() {
        write(&answer.body, true)
    } else {
        write_raw(&answer.body)
    }
}

pub(super) async fn del(args: Del) -> Result<(), Failure> {
    let query = if args.expire { "?expire" } else { "" };
    request(
        Method::DELETE,
        &args.url,
        &args.group,
        args.key.as_bytes(),
        query,
    )
    .await?;
    Ok(())
}

/// Asks a frontend about a key; any status but a success is a failure, in the frontend's words.
async fn request(
    method: Method,
    url: &Url,
    group: &str,
    key: &[u8],
    query: &str,
) -> Result<Answer, Failure> {
    let visitor = security::visitor(&url.visitor)?;
    let bounds = Bounds {
        deadline: url.timeout,
        ..OF_COMMANDS
    };
    let url = format!("{}{query}", key_url(&url.url, group, key));
    let answer = ask_as(&visitor, method, &url, bounds).await?;
    if answer.status.is_success() {
        return Ok(answer);
    }
    Err(Failure::Failed(describe(&answer)))
}

/// Describes a problem in one line: the detail if there is one, else the title, and the status.
pub(super) fn describe(answer: &Answer) -> String {
    let problem: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let text = ["detail", "title"]
        .iter()
        .find_map(|name| problem.get(name)?.as_str());
    let text = text.map_or_else(
        || String::from_utf8_lossy(&answer.body).trim().to_owned(),
        str::to_owned,
    );
    format!("{text} ({})", answer.status)
}
