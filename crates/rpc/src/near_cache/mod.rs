//! The `NearCache` service: its messages, and the metadata that ties a lease stream to its pipeline.

pub mod lease;

#[expect(
    missing_docs,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated; the .proto file documents it"
)]
pub mod wire {
    //! Generated from `proto/near_cache.proto`.
    tonic::include_proto!("gcache.near_cache.v1");
}

use tonic::metadata::MetadataMap;

use gcache_core::changes::{Lsn, Position};
use gcache_core::near_cache::{Covered, Grant, Renewal, Update};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis};

/// The `borrow_ms` value that requests a near-cache fill.
pub const FILL: u32 = u32::MAX;

/// The `confirmed` value that releases the lease: the frontend has dropped its holder, so invalidations need not wait.
pub const RELEASED: u64 = u64::MAX;

/// Maximum `hot_keys` per request.
pub const MAX_HOT_KEYS: usize = 1_024;

const ID_HEADER: &str = "gcache-lease-id";
const MAX_AGE_HEADER: &str = "gcache-lease-max-age-ms";

/// Associates a lease stream with its pipeline. Random, so that it is unique across restarts and frontends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseId(u128);

impl LeaseId {
    /// Generates an ID from a version 4 UUID.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4().as_u128())
    }

    /// Adds the ID to the metadata of a `Lease` request.
    pub fn write(self, metadata: &mut MetadataMap) {
        let value = format!("{:032x}", self.0).parse();
        metadata.insert(ID_HEADER, value.expect("hex digits are valid metadata"));
    }

    /// Parses the ID header; `None` if it is absent or malformed.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        let value = metadata.get(ID_HEADER)?.to_str().ok()?;
        u128::from_str_radix(value, 16).ok().map(Self)
    }
}

/// The pipeline response metadata by which a node advertises stream leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Identifies the stream's lease.
    pub id: LeaseId,
    /// The node's `hot.max_age`. If it is 0, the node lends only groups with `near_cache`.
    pub max_age_ms: u64,
}

impl Offer {
    /// Adds the offer's headers to `metadata`.
    pub fn write(self, metadata: &mut MetadataMap) {
        self.id.write(metadata);
        metadata.insert(MAX_AGE_HEADER, self.max_age_ms.into());
    }

    /// Parses the offer. Returns `None` if it is missing or malformed.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        Some(Self {
            id: LeaseId::read(metadata)?,
            max_age_ms: metadata.get(MAX_AGE_HEADER)?.to_str().ok()?.parse().ok()?,
        })
    }
}

impl wire::LeaseRequest {
    /// Creates a request with an optional renewal and the number of recalls that the frontend has applied.
    pub fn new(renewal: Option<Renewal>, confirmed: u64) -> Self {
        Self {
            sent_at_ms: renewal.map_or(0, |renewal| renewal.sent_at.0),
            term_ms: renewal.map_or(0, |renewal| renewal.term_ms),
            confirmed,
            ..Self::default()
        }
    }

    /// Adds the recalled keys that were served often, up to [`MAX_HOT_KEYS`].
    pub fn with_hot_keys(self, keys: impl IntoIterator<Item = KeyHash>) -> Self {
        let hot_keys = keys
            .into_iter()
            .take(MAX_HOT_KEYS)
            .map(|hash| hash.0)
            .collect();
        Self { hot_keys, ..self }
    }

    /// Returns the renewal that the message requests; `None` if its term is 0.
    pub fn renewal(&self) -> Option<Renewal> {
        (self.term_ms != 0).then_some(Renewal {
            sent_at: Millis(self.sent_at_ms),
            term_ms: self.term_ms,
        })
    }
}

impl From<(GroupId, Covered)> for wire::Covered {
    fn from((group, covered): (GroupId, Covered)) -> Self {
        Self {
            group: group.0,
            epoch: covered.epoch.0,
            timeline: covered.position.timeline,
            lsn: covered.position.lsn.0,
        }
    }
}

impl wire::Covered {
    pub(crate) fn parts(self) -> (GroupId, Covered) {
        let position = Position {
            timeline: self.timeline,
            lsn: Lsn(self.lsn),
        };
        let epoch = Epoch(self.epoch);
        (GroupId(self.group), Covered { epoch, position })
    }
}

impl From<Update> for wire::LeaseUpdate {
    fn from(update: Update) -> Self {
        let group_term = |(GroupId(group), term_ms)| wire::GroupTerm { group, term_ms };
        Self {
            recalls: update.recalls,
            is_reset: update.is_reset,
            keys: update.keys.into_iter().map(|hash| hash.0).collect(),
            groups: Vec::new(),
            covered: Vec::new(),
            grant: update.grant.map(|grant| wire::Grant {
                sent_at_ms: grant.sent_at.0,
                term_ms: grant.term_ms,
                groups: grant.groups.into_iter().map(group_term).collect(),
            }),
        }
    }
}

impl From<wire::LeaseUpdate> for Update {
    fn from(update: wire::LeaseUpdate) -> Self {
        let group_term = |term: wire::GroupTerm| (GroupId(term.group), term.term_ms);
        Self {
            recalls: update.recalls,
            is_reset: update.is_reset,
            keys: update.keys.into_iter().map(KeyHash).collect(),
            grant: update.grant.map(|grant| Grant {
                sent_at: Millis(grant.sent_at_ms),
                term_ms: grant.term_ms,
                groups: grant.groups.into_iter().map(group_term).collect(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_survives_the_round_trip() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Offer::read(&metadata), None);
        for id in [LeaseId(7), LeaseId::random()] {
            let max_age_ms = 200;
            let offer = Offer { id, max_age_ms };
            offer.write(&mut metadata);
            assert_eq!(Offer::read(&metadata), Some(offer));
        }
        metadata.insert(ID_HEADER, "no number".parse().unwrap());
        assert_eq!(Offer::read(&metadata), None);
    }
}
