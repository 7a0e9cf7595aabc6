//! Asks a frontend over HTTP to prove that it knows the token.

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Full;

use super::{BoxError, exchange};
use crate::security::{MAX_PROOF_BYTES, ProofError, ProofRequest, Stream};
use gcache_types::token_proof::{CHALLENGE_HEADER, HTTP_PATH};

/// Makes the first request of a connection, without a timeout. `host` is the value of `Host`, and `key_path` the path
/// of a key, which can have a load balancer's prefix.
pub async fn prove(
    proof: &ProofRequest,
    stream: &mut Stream,
    host: &[u8],
    key_path: &str,
) -> Result<(), ProofError> {
    let request = Request::get(format!("{}{HTTP_PATH}", prefix(key_path)))
        .header(header::HOST, host)
        .header(CHALLENGE_HEADER, proof.challenge())
        .body(Full::new(Bytes::new()))
        .map_err(BoxError::from)?;
    let (response, _) = exchange(stream, request, MAX_PROOF_BYTES).await?;
    match response.status {
        StatusCode::OK => {
            let fields: Vec<_> = response.body.split(|byte| *byte == b' ').collect();
            proof.verify(&fields)
        }
        StatusCode::UNAUTHORIZED => Err(ProofError::UnknownToken),
        status => Err(ProofError::Unproved(format!("{HTTP_PATH}: {status}"))),
    }
}

/// What precedes `/v1/GROUP/KEY`.
fn prefix(key_path: &str) -> &str {
    let mut parts = key_path.rsplitn(4, '/').skip(2);
    match (parts.next(), parts.next()) {
        (Some("v1"), Some(prefix)) => prefix,
        _ => "",
    }
}
