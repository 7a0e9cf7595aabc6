//! The wire format of a read that a replica served while the primary was unreachable.
//!
//! Such a value can predate an acknowledged invalidation.

use tonic::metadata::{MetadataMap, MetadataValue};

use crate::proto::{Answer, Detail, Via};

/// The request header that declares support for the mark.
const ACCEPT_HEADER: &str = "gcache-marks-replica-reads";

/// The metadata key for the mark in a unary response. A `NOT_FOUND` response has no message that could carry it.
pub(crate) const DETAIL_HEADER: &str = "gcache-detail";

/// The name of the mark in `Cache-Status`, multi-get results and gRPC metadata.
pub const NAME: &str = "replica";

/// The error for a caller that must not receive such a read.
pub const REFUSED: &str = "the database primary is unreachable, and this request does not allow a stale read from a replica";

/// Marks a response. A gRPC client that does not recognize the detail still sees a stale value.
pub fn mark(answer: &mut Answer) {
    answer.set_detail(Detail::Replica);
    answer.set_via(Via::StaleIfError);
    answer.ttl_ms = -1;
}

/// Whether a response has the [`mark`].
#[inline]
pub fn is_marked(answer: &Answer) -> bool {
    answer.detail() == Detail::Replica
}

/// Repeats the mark of `answer`, if it has one, in the metadata of a unary response.
pub fn copy_mark(answer: &Answer, metadata: &mut MetadataMap) {
    if is_marked(answer) {
        metadata.insert(DETAIL_HEADER, MetadataValue::from_static(NAME));
    }
}

/// Declares in `headers` that this frontend marks such reads. A node of release d935b66a withholds them otherwise.
pub(crate) fn accept(headers: &mut MetadataMap) {
    headers.insert(ACCEPT_HEADER, MetadataValue::from_static("true"));
}
