//! `GET /prove`: the frontend proves that it knows a client's token.

use http::request::Parts;
use http::{Method, StatusCode, header};

use super::auth::challenge;
use super::caching::NO_STORE;
use super::service::Service;
use crate::frontend::request::Problem;
use crate::http::{KeepOpen, LocalAddress, Reply, text};
use crate::token_proof::{CHALLENGE_HEADER, Challenge};

impl Service {
    pub(super) fn prove(&self, head: &Parts) -> Reply {
        let mut reply = self.proof(head).unwrap_or_else(|reply| *reply);
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        reply
    }

    fn proof(&self, head: &Parts) -> Result<Reply, Box<Reply>> {
        if head.method != Method::GET {
            return Err(Problem::method("GET").into());
        }
        let value = head.headers.get(CHALLENGE_HEADER);
        let value = value.and_then(|it| it.to_str().ok()?.split_once(' '));
        let (nonce, mac) = value.unwrap_or_default();
        let parsed = Challenge::parse(nonce.as_bytes(), mac.as_bytes());
        let parsed = parsed.map_err(|error| Problem::bad_challenge(&error).reply())?;
        let server = head.extensions.get::<LocalAddress>().map(|it| it.0);
        let fields = self.core.prove(parsed, server).map_err(challenge)?;
        let mut reply = text(StatusCode::OK, fields.join(" "));
        // The proof holds only for this connection.
        reply.extensions_mut().insert(KeepOpen);
        Ok(reply)
    }
}
