//! The wire format of a read that may miss commits older than its group's `max_staleness`.
//!
//! A frontend declares support for the mark when it opens a pipeline. An older one receives `isolated` instead, which
//! also implies unbounded staleness.

use tonic::metadata::{MetadataMap, MetadataValue};

use super::replica_read::DETAIL_HEADER;
use crate::rpc::proto::{Answer, Detail};

/// The request header that declares support for the mark.
const ACCEPT_HEADER: &str = "gcache-marks-behind-reads";

/// The name of the mark in `Cache-Status`, multi-get results and gRPC metadata.
pub(crate) const NAME: &str = "behind";

/// Marks a response, replacing any other detail.
pub(crate) fn mark(answer: &mut Answer) {
    answer.set_detail(Detail::Behind);
}

/// Whether a response has the [`mark`].
#[inline]
pub(crate) fn is_marked(answer: &Answer) -> bool {
    answer.detail() == Detail::Behind
}

/// Downgrades the `behind` mark, if present, to `isolated` for an older frontend.
#[inline]
pub(crate) fn downgrade(answer: &mut Answer) {
    if is_marked(answer) {
        answer.set_detail(Detail::Isolated);
    }
}

/// Repeats the mark of `answer`, if it has one, in the metadata of a unary response.
pub(crate) fn copy_mark(answer: &Answer, metadata: &mut MetadataMap) {
    if is_marked(answer) {
        metadata.insert(DETAIL_HEADER, MetadataValue::from_static(NAME));
    }
}

/// Declares in `headers` that this frontend supports the mark.
pub(in crate::rpc) fn accept(headers: &mut MetadataMap) {
    headers.insert(ACCEPT_HEADER, MetadataValue::from_static("true"));
}

/// Whether the frontend supports the mark.
pub(crate) fn is_accepted(headers: &MetadataMap) -> bool {
    headers.contains_key(ACCEPT_HEADER)
}
