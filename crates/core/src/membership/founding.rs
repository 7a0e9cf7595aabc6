//! Decides from the seeds' statuses whether a node may bootstrap a cluster. Pure.
//!
//! Called by `joining` for a node with no Raft log and no known cluster.

use super::Reason;
use super::seed_status::SeedStatus;
use gcache_types::ids::ClusterId;

/// A node that has no Raft log yet.
#[derive(Clone, Debug)]
pub struct Candidate<'a> {
    /// The node's name.
    pub name: &'a str,
    /// The ID of its data directory.
    pub root: u128,
    /// Whether the node was started with `--bootstrap`.
    pub is_founder: bool,
    /// Whether its own address is among those of the seeds.
    pub is_seed: bool,
    /// The number of resolved seed addresses.
    pub places: usize,
    /// Seed names that do not resolve yet.
    pub unresolved: Vec<String>,
    /// Whether all seeds are literal addresses.
    pub is_fixed: bool,
}

/// Checks whether a node may bootstrap a cluster. It needs `--bootstrap`, or it must be a seed that shares its data
/// directory with a majority of the seeds. The directory's `CLUSTER` file then ensures that only one node succeeds.
///
/// DNS may resolve a seed name, on each of two nodes, to only that node's address. So if any seed is a name, the node
/// must also see another node with the same directory, which proves that the directory is shared. A delay would not
/// suffice, because an address can be published minutes after its node starts.
///
/// # Errors
/// The reason why the node may not bootstrap, and the remedy.
pub(crate) fn may_found(candidate: &Candidate<'_>, seeds: &[SeedStatus]) -> Result<(), Reason> {
    if candidate.is_founder {
        return Ok(());
    }
    if !candidate.is_seed {
        let mut reason = "no seed belongs to a cluster yet, and this node is not a seed".to_owned();
        if let Some(name) = candidate.unresolved.first() {
            reason = format!("{reason}: {name} has no address yet");
        }
        return Err(reason);
    }
    // An unresolved name represents at least one node.
    let seed_count = candidate.places + candidate.unresolved.len();
    let others = seeds
        .iter()
        .filter(|seed| seed.root == Some(candidate.root));
    let sharing = others.clone().count() + 1;
    if sharing * 2 <= seed_count {
        return Err(format!(
            "{sharing} of {seed_count} seeds are known to share this data directory: bootstrapping a cluster requires \
             more than half, or --bootstrap-expect on every node"
        ));
    }
    // One node may have several addresses.
    let has_other_node = others.clone().any(|seed| seed.name != candidate.name);
    if has_other_node || candidate.is_fixed {
        return Ok(());
    }
    Err(
        "the seed names do not yet resolve to another node that shares this data directory: bootstrapping a \
         cluster requires such a node, or --bootstrap-expect with one seed for each initial member"
            .into(),
    )
}

/// Whether a node keeps the Raft log in which it bootstrapped `cluster`, given that the data directory belongs to
/// `directory_cluster`. Otherwise another node won the race, and the log can be discarded because no peer has seen it.
#[must_use]
pub fn keeps(cluster: ClusterId, directory_cluster: ClusterId) -> bool {
    cluster == directory_cluster
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::fixtures::seed;

    const ROOT: u128 = 5;

    /// One of three seeds, each with a fixed address.
    fn candidate() -> Candidate<'static> {
        Candidate {
            name: "a",
            root: ROOT,
            is_founder: false,
            is_seed: true,
            places: 3,
            unresolved: Vec::new(),
            is_fixed: true,
        }
    }

    fn shared_directory(name: &str) -> SeedStatus {
        SeedStatus {
            root: Some(ROOT),
            ..seed(name)
        }
    }

    fn separate_directory(name: &str) -> SeedStatus {
        SeedStatus {
            root: Some(ROOT + 1),
            ..seed(name)
        }
    }

    #[test]
    fn a_bootstrap_node_shares_its_directory_with_most_seeds_or_is_designated() {
        let bootstrapper = Candidate {
            is_founder: true,
            ..candidate()
        };
        let outsider = Candidate {
            is_seed: false,
            ..candidate()
        };
        let early = Candidate {
            is_seed: false,
            unresolved: vec!["cache:8001".to_owned()],
            ..candidate()
        };
        let alone = Candidate {
            places: 1,
            ..candidate()
        };
        let unresolved_seeds = Candidate {
            places: 2,
            unresolved: vec!["x:1".to_owned(), "y:1".to_owned()],
            ..candidate()
        };
        let by_name = Candidate {
            places: 1,
            is_fixed: false,
            ..candidate()
        };
        for (node, seeds, expected_error) in [
            (&bootstrapper, vec![], None),
            (&alone, vec![], None),
            (&candidate(), vec![shared_directory("b")], None),
            (&candidate(), vec![], Some("1 of 3 seeds are known")),
            (
                &candidate(),
                vec![separate_directory("b"), separate_directory("c")],
                Some("1 of 3 seeds"),
            ),
            (
                &candidate(),
                vec![seed("b"), seed("c")],
                Some("1 of 3 seeds"),
            ),
            (
                &unresolved_seeds,
                vec![shared_directory("b")],
                Some("2 of 4 seeds are known"),
            ),
            (
                &outsider,
                vec![shared_directory("b"), shared_directory("c")],
                Some("this node is not a seed"),
            ),
            (&early, vec![], Some("cache:8001 has no address yet")),
            (
                &by_name,
                vec![],
                Some("the seed names do not yet resolve to another node"),
            ),
            (
                &by_name,
                vec![shared_directory("a")],
                Some("the seed names do not yet resolve to another node"),
            ),
            (&by_name, vec![shared_directory("b")], None),
        ] {
            let reason = may_found(node, &seeds).err();
            let is_expected = match (&reason, expected_error) {
                (None, None) => true,
                (Some(reason), Some(part)) => reason.contains(part),
                _ => false,
            };
            assert!(is_expected, "{node:?} with {seeds:?}: {reason:?}");
        }
    }

    #[test]
    fn of_two_bootstrap_nodes_the_one_in_the_latch_keeps_its_log() {
        assert!(keeps(ClusterId(1), ClusterId(1)));
        assert!(!keeps(ClusterId(1), ClusterId(2)));
    }
}
