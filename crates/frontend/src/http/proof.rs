//! `GET /prove`: the frontend proves that it knows a client's token.

use http::request::Parts;
use http::{Method, StatusCode, header};

use super::auth::challenge;
use super::caching::NO_STORE;
use super::service::Service;
use crate::request::Problem;
use gcache_runtime::http::{KeepOpen, Reply, text};
use gcache_types::token_proof::{CHALLENGE_HEADER, Challenge, Ends};

impl Service {
    pub(super) fn prove(&self, head: &Parts) -> Reply {
        let mut reply = self.proof(head).unwrap_or_else(|reply| *reply);
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        // The outcome holds only for this connection.
        reply.extensions_mut().insert(KeepOpen);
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
        let ends = head.extensions.get::<Ends>().copied();
        let fields = self.core.prove(parsed, ends);
        let fields = fields.map_err(|it| it.refusal().map_or_else(|| it.reply(), challenge))?;
        Ok(text(StatusCode::OK, fields.join(" ")))
    }
}
