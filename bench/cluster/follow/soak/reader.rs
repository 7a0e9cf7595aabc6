//! Reads rows over HTTP or RESP, and returns the responses in one form.

use std::io;
use std::net::SocketAddr;

use crate::follow::testbed::read;
use crate::testkit::http::Connection;
use crate::testkit::resp::{Client, Reply, encode};

/// The RESP errors that faults explain.
const UNAVAILABLE: [&str; 3] = ["TRYAGAIN", "LOADING", "ERR overloaded:"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Http,
    /// `GCACHE.GET`.
    Resp,
    /// A plain `GET` of the group `strict`, which needs neither `AFTER` nor marks.
    RespStrict,
}

/// The addresses of the frontend.
#[derive(Clone, Copy)]
pub(super) struct Frontend {
    pub(super) http: SocketAddr,
    pub(super) resp: SocketAddr,
}

#[derive(Debug)]
pub(super) struct Response {
    /// The value, or a description of an unexpected reply.
    pub(super) body: String,
    pub(super) cache_status: String,
}

pub(super) enum Reader {
    Http(Connection),
    Resp(Client),
    RespStrict(Client),
}

impl Reader {
    pub(super) async fn open(frontend: Frontend, protocol: Protocol) -> io::Result<Self> {
        Ok(match protocol {
            Protocol::Http => Self::Http(Connection::open(frontend.http).await?),
            Protocol::Resp => Self::Resp(Client::open(frontend.resp).await?),
            Protocol::RespStrict => Self::RespStrict(Client::open(frontend.resp).await?),
        })
    }

    /// Returns `None` if the row is unavailable.
    pub(super) async fn read(
        &mut self,
        id: usize,
        after: Option<&str>,
    ) -> io::Result<Option<Response>> {
        match self {
            Self::Http(connection) => {
                let header = after.map(|after| ("gcache-after", after));
                let answer = read(connection, id, header.as_slice()).await?;
                Ok((answer.status < 500).then(|| Response {
                    body: answer.text(),
                    cache_status: answer.cache_status().to_owned(),
                }))
            }
            Self::Resp(client) => {
                let key = format!("accounts:{id}");
                let mut command = vec!["GCACHE.GET", &key];
                command.extend(after.into_iter().flat_map(|after| ["AFTER", after]));
                call(client, &command).await
            }
            Self::RespStrict(client) => call(client, &["GET", &format!("strict:{id}")]).await,
        }
    }
}

async fn call(client: &mut Client, command: &[&str]) -> io::Result<Option<Response>> {
    client.write(&encode(command)).await?;
    let reply = client.read().await?;
    if UNAVAILABLE.iter().any(|prefix| reply.is_error(prefix)) {
        return Ok(None);
    }
    let (body, cache_status) = match &reply {
        Reply::Bulk(_) => (reply.text(), String::new()),
        Reply::Array(parts) if matches!(parts[..], [Reply::Bulk(_), Reply::Bulk(_), _]) => {
            (parts[0].text(), parts[1].text())
        }
        other => (format!("{other:?}"), String::new()),
    };
    Ok(Some(Response { body, cache_status }))
}
