//! `gcache get` and `gcache del`: one key, through a frontend.

use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args as ClapArgs;
use http::{HeaderMap, HeaderValue, Method};

use super::args::help::FRONTEND;
use super::args::{ClientArgs, duration};
use super::failure::Failure;
use super::print::{write, write_raw};
use super::security;
use gcache_core::changes::After;
use gcache_rpc::pipeline::after;
use gcache_runtime::client::{
    HttpResponse, OF_COMMANDS, RequestLimits, ask_as, get_with_headers, key_url,
};

/// Frontend connection flags.
#[derive(Debug, ClapArgs)]
pub(super) struct Url {
    /// Frontend base URL
    #[arg(long, default_value = "http://127.0.0.1:9999", help_heading = FRONTEND)]
    pub(super) url: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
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
    /// Commits that the value must reflect, in a group with `follow`: `now`, or a token such as 00000001:16/B374D848
    #[arg(long, value_name = "TOKEN")]
    pub(super) after: Option<After>,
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

impl Url {
    fn limits(&self) -> RequestLimits {
        RequestLimits {
            deadline: self.timeout,
            ..OF_COMMANDS
        }
    }
}

pub(super) async fn get(args: Get) -> Result<(), Failure> {
    let client = security::for_client(&args.url.client)?;
    let url = key_url(&args.url.url, &args.group, args.key.as_bytes());
    let mut headers = HeaderMap::new();
    if let Some(after) = args.after {
        let value = HeaderValue::try_from(after.to_string()).expect("a position is ASCII");
        headers.insert(after::HEADER, value);
    }
    let (response, headers) = get_with_headers(&client, &url, headers, args.url.limits()).await?;
    check(&response)?;
    if args.after.is_some() && !headers.contains_key(after::HEADER) {
        let message =
            "the frontend ignored --after: upgrade it, or let proxies pass the Gcache-After header";
        return Err(Failure::Failed(message.into()));
    }
    if std::io::stdout().is_terminal() {
        write(&response.body, true)
    } else {
        write_raw(&response.body)
    }
}

pub(super) async fn del(args: Del) -> Result<(), Failure> {
    let client = security::for_client(&args.url.client)?;
    let query = if args.expire { "?expire" } else { "" };
    let url = key_url(&args.url.url, &args.group, args.key.as_bytes()) + query;
    check(&ask_as(&client, Method::DELETE, &url, args.url.limits()).await?)
}

/// Fails with the frontend's error message unless the status is 2xx.
fn check(response: &HttpResponse) -> Result<(), Failure> {
    if response.status.is_success() {
        return Ok(());
    }
    Err(Failure::Failed(describe(response)))
}

/// Describes a problem in one line: the detail if there is one, else the title, and the status.
pub(super) fn describe(response: &HttpResponse) -> String {
    let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let text = ["detail", "title"]
        .iter()
        .find_map(|name| problem.get(name)?.as_str());
    let text = text.map_or_else(
        || String::from_utf8_lossy(&response.body).trim().to_owned(),
        str::to_owned,
    );
    format!("{text} ({})", response.status)
}
