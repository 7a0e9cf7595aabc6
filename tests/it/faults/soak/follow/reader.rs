//! Reads rows over HTTP or RESP, and returns the responses in one form.

use std::io;

use serde_json::Value;

use super::super::client::Frontend;
use crate::testkit::http::{Connection, request};
use crate::testkit::resp::{Client, Reply, encode};

/// The RESP errors that faults explain.
const UNAVAILABLE: [&str; 3] = ["TRYAGAIN", "LOADING", "OVERLOADED overloaded:"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Http,
    /// `GCACHE.GET`.
    Resp,
    /// A plain `GET` of the group `strict`, which needs neither `AFTER` nor marks.
    RespStrict,
    /// A statement with one version, by name.
    HttpStatement,
    /// A statement with two versions, by `GCACHE.QUERY`.
    RespQuery,
}

impl Protocol {
    pub(super) fn is_statement(self) -> bool {
        matches!(self, Self::HttpStatement | Self::RespQuery)
    }
}

#[derive(Debug)]
pub(super) struct Response {
    /// The value, or a description of an unexpected reply.
    pub(super) body: String,
    pub(super) cache_status: String,
}

pub(super) enum Outcome {
    Served(Response),
    /// The read has failed, or `GCACHE.QUERY` has left it to the database.
    Unavailable,
}

impl Outcome {
    /// Reduces a JSON body to the field at `pointer`. Any other body becomes a description.
    fn field(mut self, pointer: &str) -> Self {
        if let Self::Served(Response { body, .. }) = &mut self {
            let json: Value = serde_json::from_str(body).unwrap_or_default();
            *body = match json.pointer(pointer) {
                Some(Value::String(text)) => text.clone(),
                Some(value) => value.to_string(),
                None => format!("no {pointer} in {body}"),
            };
        }
        self
    }
}

pub(super) enum Reader {
    Http(Connection),
    Resp(Client),
    RespStrict(Client),
    HttpStatement(Connection),
    RespQuery(Client),
}

impl Reader {
    pub(super) async fn open(frontend: Frontend, protocol: Protocol) -> io::Result<Self> {
        Ok(match protocol {
            Protocol::Http => Self::Http(Connection::open(frontend.http).await?),
            Protocol::Resp => Self::Resp(Client::open(frontend.resp).await?),
            Protocol::RespStrict => Self::RespStrict(Client::open(frontend.resp).await?),
            Protocol::HttpStatement => Self::HttpStatement(Connection::open(frontend.http).await?),
            Protocol::RespQuery => Self::RespQuery(Client::open(frontend.resp).await?),
        })
    }

    pub(super) async fn read(&mut self, id: usize, after: Option<&str>) -> io::Result<Outcome> {
        let option = after.map_or(Vec::new(), |after| vec!["AFTER", after]);
        match self {
            Self::Http(connection) => get(connection, &format!("/v1/accounts/{id}"), after).await,
            Self::Resp(client) => {
                let key = format!("accounts:{id}");
                let mut command = vec!["GCACHE.GET", &key];
                command.extend(option);
                call(client, &command).await
            }
            Self::RespStrict(client) => call(client, &["GET", &format!("strict:{id}")]).await,
            Self::HttpStatement(connection) => {
                let path = format!("/v1/statements/account/{id}");
                Ok(get(connection, &path, after).await?.field("/0/version"))
            }
            Self::RespQuery(client) => {
                let neighbor = id ^ 1;
                let sql = format!(
                    "SELECT a.version FROM accounts a, accounts b WHERE a.id = {id} AND b.id = {neighbor}"
                );
                let mut command = vec!["GCACHE.QUERY", "statements", &sql];
                command.extend(option);
                command.push("STATUS");
                Ok(call(client, &command).await?.field("/rows/0/0"))
            }
        }
    }
}

async fn get(connection: &mut Connection, path: &str, after: Option<&str>) -> io::Result<Outcome> {
    let header = after.map(|after| ("gcache-after", after));
    let request = request("GET", path, header.as_slice(), &[]);
    connection.send(&request).await?;
    let answer = connection.answer().await?;
    if answer.status >= 500 {
        return Ok(Outcome::Unavailable);
    }
    Ok(Outcome::Served(Response {
        body: answer.text(),
        cache_status: answer.cache_status().to_owned(),
    }))
}

async fn call(client: &mut Client, command: &[&str]) -> io::Result<Outcome> {
    client.write(&encode(command)).await?;
    let reply = client.read().await?;
    let value = match &reply {
        Reply::Array(parts) => parts.first(),
        other => Some(other),
    };
    let is_declined = command[0] == "GCACHE.QUERY" && matches!(value, Some(Reply::Null));
    if is_declined || UNAVAILABLE.iter().any(|prefix| reply.is_error(prefix)) {
        return Ok(Outcome::Unavailable);
    }
    let (body, cache_status) = match &reply {
        Reply::Bulk(_) => (reply.text(), String::new()),
        Reply::Array(parts) if matches!(parts[..], [Reply::Bulk(_), Reply::Bulk(_), _]) => {
            (parts[0].text(), parts[1].text())
        }
        other => (format!("{other:?}"), String::new()),
    };
    Ok(Outcome::Served(Response { body, cache_status }))
}
