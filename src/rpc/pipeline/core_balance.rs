//! A response header for balancing pipelines across a node's cores.
//!
//! A node assigns a connection to a core before its purpose is known, so two pipelines can share a core while another
//! has none. The node then sets this header, and the frontend reconnects before using the pipeline. The new connection
//! goes to the core with the fewest pipelines. Older frontends ignore the header.

use tonic::metadata::{MetadataMap, MetadataValue};

const HEADER: &str = "gcache-crowded";

/// Indicates in the response `headers` that another core has fewer pipelines.
pub fn say_crowded(headers: &mut MetadataMap) {
    headers.insert(HEADER, MetadataValue::from_static("true"));
}

/// Whether the node has set the header.
pub(in crate::rpc) fn is_crowded(headers: &MetadataMap) -> bool {
    headers.contains_key(HEADER)
}
