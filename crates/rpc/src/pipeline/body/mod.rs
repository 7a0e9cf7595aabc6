//! The HTTP/2 bodies of a pipeline, in gRPC's framing.
//!
//! tonic's codecs copy every message into a buffer on each side. These bodies carry the same bytes, but a large value
//! goes from its entry to the socket, and from the received frame to its caller, without a copy.

mod decode;
mod encode;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{HeaderValue, Method, StatusCode, Uri, Version, header};
use hyper::body::Body as _;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::service::interceptor::ResponseBody;
use tower::ServiceExt;

pub(crate) use self::decode::{Decoder, Received};
use self::encode::{CHUNK_BYTES, CallEncoder, Encoded, ResponseEncoder};
use super::outbox::OutboxStream;
use crate::proto::{PipelineReply, PipelineRequest};
use crate::wire::etag;
use gcache_runtime::net::Connection;

const PATH: &str = "/gcache.v1.Cache/Pipeline";

/// The bytes before each message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// A response extension that carries a body to replace the generated server's body.
#[derive(Clone)]
struct Replacement(Arc<Mutex<Option<Body>>>);

/// The response that opens a pipeline on a node. The server must pass it through `install`.
pub fn respond(
    sending: OutboxStream<PipelineReply>,
) -> tonic::Response<BoxStream<'static, Result<PipelineReply, Status>>> {
    let body = Body::new(Encoded::new(sending, ResponseEncoder));
    let mut response = tonic::Response::new(Box::pin(stream::empty()) as BoxStream<'static, _>);
    let replacement = Replacement(Arc::new(Mutex::new(Some(body))));
    response.extensions_mut().insert(replacement);
    etag::offer(response.metadata_mut());
    response
}

/// Installs the body of a response created by [`respond`]. Other responses pass unchanged.
pub(crate) fn install(mut response: http::Response<Body>) -> http::Response<Body> {
    let replacement = response.extensions_mut().remove::<Replacement>();
    if let Some(body) = replacement.and_then(|replacement| replacement.0.lock().take()) {
        *response.body_mut() = body;
    }
    response
}

/// Opens a pipeline to a node. Returns the response's metadata and its messages, each of at most `max_message_bytes`.
///
/// # Errors
/// The connection has failed, or the node has refused the pipeline.
pub(crate) async fn open(
    connection: Connection,
    metadata: MetadataMap,
    sending: OutboxStream<PipelineRequest>,
    max_message_bytes: usize,
) -> Result<(MetadataMap, Replies), Status> {
    let mut request = http::Request::new(Body::new(Encoded::new(sending, CallEncoder)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(PATH);
    *request.version_mut() = Version::HTTP_2;
    let headers = request.headers_mut();
    *headers = metadata.into_headers();
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);

    let response = connection.oneshot(request).await;
    let response = response.map_err(|error| Status::from_error(error.into()))?;
    let (head, body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(status);
    }
    if head.status != StatusCode::OK {
        let reason = format!("the peer responded with HTTP status {}", head.status);
        return Err(Status::unknown(reason));
    }
    let metadata = MetadataMap::from_headers(head.headers);
    let decoder = Decoder::new(max_message_bytes);
    let source = Source::Http2(body);
    Ok((metadata, Replies { source, decoder }))
}

/// Copies a received value that shares its frame with other values. A stalled client would otherwise keep the whole
/// frame in memory, outside any memory limit.
#[inline]
pub(crate) fn release_frame(value: &mut Bytes) {
    if value.len() < CHUNK_BYTES {
        *value = Bytes::copy_from_slice(value);
    }
}

/// The messages that a node sends on a pipeline.
pub(crate) struct Replies {
    source: Source,
    decoder: Decoder,
}

enum Source {
    Http2(ResponseBody<Body>),
    /// The outbox of the node in this process.
    Local(OutboxStream<PipelineReply>),
}

const CLOSED: &str = "the node closed the stream";

impl Replies {
    /// Receives the messages of a [local](super::local) pipeline, which are not encoded.
    pub(crate) fn local(responses: OutboxStream<PipelineReply>) -> Self {
        Self {
            source: Source::Local(responses),
            decoder: Decoder::new(0),
        }
    }

    /// Waits for the next message. Cancel-safe.
    ///
    /// # Errors
    /// Returns the reason when the stream ends.
    pub(crate) async fn next(&mut self) -> Result<&mut Received, String> {
        std::future::poll_fn(|cx| self.poll_message(cx)).await?;
        Ok(self.decoder.message())
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        let body = match &mut self.source {
            Source::Http2(body) => body,
            Source::Local(responses) => {
                let message = ready!(responses.poll_next_unpin(cx)).ok_or(CLOSED)?;
                self.decoder.message().set(message);
                return Poll::Ready(Ok(()));
            }
        };
        while !self.decoder.decode().map_err(|error| error.to_string())? {
            let status = match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(chunk) => {
                        self.decoder.push(chunk);
                        continue;
                    }
                    Err(frame) => frame.trailers_ref().and_then(Status::from_header_map),
                },
                Some(Err(status)) => Some(status),
                None => None,
            };
            let failure = status.filter(|status| status.code() != tonic::Code::Ok);
            return Poll::Ready(Err(match failure {
                Some(status) => format!("{:?}: {}", status.code(), status.message()),
                None => CLOSED.into(),
            }));
        }
        Poll::Ready(Ok(()))
    }
}
