//! Fuzz property for Raft snapshots.

use prost_for_raft::Message;
use raft::eraftpb::Snapshot;

use super::snapshot;
use gcache_core::topology::fixtures::cluster;
use gcache_types::property::Property;

/// Fuzz properties of snapshot encoding.
pub const PROPERTIES: &[Property] = &[Property {
    name: "raft-snapshot",
    check: round_trip,
    seeds: || vec![snapshot::of(&cluster(1), 7, 2).encode_to_vec()],
    tokens: "",
}];

/// Re-encoding an accepted snapshot's state yields the same data.
fn round_trip(input: &[u8]) {
    if let Ok(decoded) = Snapshot::decode(input)
        && let Ok(state) = snapshot::read(decoded.get_metadata(), &decoded.data)
    {
        assert_eq!(snapshot::data(&state), decoded.data);
    }
}
