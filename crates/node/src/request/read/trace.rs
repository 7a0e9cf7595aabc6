//! Records a call's response in its trace span.

use gcache_rpc::pipeline::{behind, replica_read};
use gcache_rpc::proto::Status;
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::trace::Span;

/// Converts a protobuf enum name to an attribute value: `VIA_STALE_IF_ERROR` becomes `stale-if-error`.
fn attribute_value(name: &str) -> String {
    let suffix = name.split_once('_').map_or(name, |(_, suffix)| suffix);
    suffix.to_lowercase().replace('_', "-")
}

/// Sets the span's status and attributes from a response.
#[cold]
pub(super) fn record_response(span: &mut Span, item: &ResponseItem) {
    let response = &item.answer;
    span.done();
    match response.status() {
        Status::Ok | Status::Absent if replica_read::is_marked(response) => {
            span.set("gcache.via", replica_read::NAME);
        }
        Status::Ok | Status::Absent => {
            span.set("gcache.via", attribute_value(response.via().as_str_name()))
        }
        // The error message can contain a suggested key, and spans must not contain keys.
        Status::BadKey => {
            span.set("gcache.status", "bad-key");
            span.fail("invalid key");
        }
        status => {
            span.set("gcache.status", attribute_value(status.as_str_name()));
            span.fail(response.message.clone());
        }
    }
    if behind::is_marked(response) {
        span.set("gcache.behind", true);
    }
    if response.collapsed {
        span.set("gcache.collapsed", true);
    }
}
