//! The wire format of a read that may miss commits older than its group's `max_staleness`.
//!
//! A frontend declares support for the mark when it opens a pipeline, and a node refuses a pipeline that does not.

use tonic::metadata::{MetadataMap, MetadataValue};

use super::replica_read::DETAIL_HEADER;
use crate::proto::{Answer, Detail};
use gcache_core::topology::state::versions::MIN_RELEASE;

/// The request header that declares support for the mark.
const ACCEPT_HEADER: &str = "gcache-marks-behind-reads";

/// The name of the mark in `Cache-Status`, multi-get results and gRPC metadata.
pub const NAME: &str = "behind";

/// Marks a response, replacing any other detail.
pub fn mark(answer: &mut Answer) {
    answer.set_detail(Detail::Behind);
}

/// Whether a response has the [`mark`].
#[inline]
pub fn is_marked(answer: &Answer) -> bool {
    answer.detail() == Detail::Behind
}

/// Repeats the mark of `answer`, if it has one, in the metadata of a unary response.
pub fn copy_mark(answer: &Answer, metadata: &mut MetadataMap) {
    if is_marked(answer) {
        metadata.insert(DETAIL_HEADER, MetadataValue::from_static(NAME));
    }
}

/// Declares in `headers` that this frontend supports the mark.
pub(crate) fn accept(headers: &mut MetadataMap) {
    headers.insert(ACCEPT_HEADER, MetadataValue::from_static("true"));
}

/// Refuses a frontend that lacks the mark. One that has it also accepts reads from a replica and values in parts.
pub fn require(headers: &MetadataMap) -> Result<(), tonic::Status> {
    if headers.contains_key(ACCEPT_HEADER) {
        return Ok(());
    }
    Err(tonic::Status::failed_precondition(format!(
        "the frontend is older than release {MIN_RELEASE}, the oldest that this node serves: upgrade the frontend"
    )))
}
