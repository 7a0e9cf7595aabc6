//! Fuzz properties for Raft envelopes and addresses.

use prost::Message;

use super::address_book::Address;
use super::{proto, wire};
use crate::envelope::Envelope;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};
use gcache_types::property::{Property, texts};

/// Fuzz properties of the transport's wire format.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "envelope",
        check: envelope,
        seeds: || {
            let envelope = Envelope {
                cluster: ClusterId(1),
                from: NodeId(1),
                incarnation: Incarnation(2),
                to: NodeId(3),
                checkpoint: Some((4, 5)),
                message: "message".into(),
            };
            vec![wire::encode(envelope, None).encode_to_vec()]
        },
        tokens: "",
    },
    Property {
        name: "address",
        check: address,
        seeds: || texts(&["node_1.internal:7000", "127.0.0.1:1", "[::1]:65535"]),
        tokens: "[ ] : . +",
    },
];

/// An accepted envelope round-trips, both whole and as snapshot chunks.
fn envelope(input: &[u8]) {
    let Ok(Ok(envelope)) = proto::Envelope::decode(input).map(wire::decode) else {
        return;
    };
    assert_eq!(
        wire::decode(wire::encode(envelope.clone(), None)).as_ref(),
        Ok(&envelope)
    );
    let chunks: Vec<_> = wire::chunks(envelope.clone()).collect();
    assert_eq!(chunks[0].total_bytes, envelope.message.len() as u64);
    assert!(
        chunks
            .iter()
            .flat_map(|chunk| chunk.data.iter())
            .eq(envelope.message.iter())
    );
}

/// An address round-trips through formatting and parsing.
fn address(input: &[u8]) {
    if let Ok(address) = String::from_utf8_lossy(input).parse::<Address>() {
        assert_eq!(address.to_string().parse().ok(), Some(address));
    }
}
