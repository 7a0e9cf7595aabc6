//! The bootstrap status of a node with `cluster.bootstrap_expect`, and its wire format. Pure.

use std::fmt;

use crate::topology::model::rules::is_name;

/// Identifies a list of seeds, regardless of its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeedList {
    /// The number of seeds, which equals `cluster.bootstrap_expect`.
    pub count: usize,
    digest: u64,
}

impl SeedList {
    /// Computes the identity of `seeds`, each of which must be in canonical form.
    #[must_use]
    pub fn of(seeds: &[String]) -> Self {
        let mut sorted = seeds.to_vec();
        sorted.sort_unstable();
        Self {
            count: sorted.len(),
            digest: xxhash_rust::xxh3::xxh3_64(sorted.join(",").as_bytes()),
        }
    }
}

/// Whether a node has cluster state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node has not yet confirmed that its data directory has no Raft log.
    Starting,
    /// The node has no state, and no request in flight that could give it any.
    Empty,
    /// The node is joining or creating a cluster, or has done so.
    Joining,
    /// The node's data directory belongs to a cluster.
    HasState,
}

impl Phase {
    const ALL: [Self; 4] = [Self::Starting, Self::Empty, Self::Joining, Self::HasState];

    fn label(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Empty => "empty",
            Self::Joining => "joining",
            Self::HasState => "has-state",
        }
    }
}

/// A node's bootstrap state. It is displayed as `COUNT DIGEST PROCESS PHASE VOTE`, with `-` for no vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The node's seeds.
    pub seeds: SeedList,
    /// Distinguishes this process from other nodes, and from other starts of the same node.
    pub process: u64,
    /// Whether the node has cluster state.
    pub phase: Phase,
    /// The name of the node that this node has durably voted for.
    pub vote: Option<String>,
}

impl Report {
    /// Parses a displayed report. Further fields are ignored, so that a later release can add some.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let count = fields.next()?.parse().ok()?;
        let digest = fields.next()?.parse().ok()?;
        let process = fields.next()?.parse().ok()?;
        let label = fields.next()?;
        let phase = Phase::ALL
            .into_iter()
            .find(|phase| phase.label() == label)?;
        let vote = match fields.next()? {
            "-" => None,
            name if is_name(name) => Some(name.to_owned()),
            _ => return None,
        };
        Some(Self {
            seeds: SeedList { count, digest },
            process,
            phase,
            vote,
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SeedList { count, digest } = self.seeds;
        let (process, phase) = (self.process, self.phase.label());
        let vote = self.vote.as_deref().unwrap_or("-");
        write!(f, "{count} {digest} {process} {phase} {vote}")
    }
}
