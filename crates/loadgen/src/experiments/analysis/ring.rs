//! Placement statistics by cluster size: balance, and the partitions that move when a member joins. Runs the production
//! placement algorithm without a cluster. Pure.

use super::record::Ring;
use gcache_core::topology::model::partitions::PartitionTable;
use gcache_core::topology::placement::place;
use gcache_core::topology::{Member, MemberStatus, Zone};
use gcache_types::hash::{KeyHash, PARTITIONS};
use gcache_types::ids::{Epoch, GroupId, NodeId};

/// The member counts to evaluate.
const SIZES: [u16; 9] = [3, 5, 7, 9, 12, 30, 100, 300, 1000];

/// The sample size, which keeps sampling error below 1% of a member's share in small clusters.
const KEYS: u64 = 1_000_000;

/// Counts the keys per partition in a sample of a million keys.
#[must_use]
pub fn keys_by_partition() -> Vec<u32> {
    let mut keys = vec![0; PARTITIONS];
    for key in 0..KEYS {
        let hash = KeyHash::of(GroupId(1), key.to_string().as_bytes());
        keys[usize::from(hash.partition().0)] += 1;
    }
    keys
}

/// Places partitions on 3 to 1,000 equally weighted members in three zones, and then adds one member.
pub(crate) fn rings() -> Vec<Ring> {
    let keys = keys_by_partition();
    let ring = |size: &u16| ring(*size, &keys);
    SIZES.iter().map(ring).collect()
}

fn ring(size: u16, keys: &[u32]) -> Ring {
    let members: Vec<Member> = (1..=size + 1).map(member).collect();
    let table = place(&members[..usize::from(size)], None, Epoch(1));
    let grown = place(&members, Some(&table), Epoch(2));
    let fair = PARTITIONS as f64 / f64::from(size);
    let total_keys: f64 = keys.iter().copied().map(f64::from).sum();
    let share = total_keys / f64::from(size);
    let mut worst = (0.0_f64, 0.0_f64);
    for member in &members[..usize::from(size)] {
        let (owned, owned_keys) = owned(&table, member.id, keys);
        worst.0 = worst.0.max((owned - fair).abs());
        worst.1 = worst.1.max((owned_keys / share - 1.0).abs());
    }
    let moved = table.iter().zip(grown.iter());
    let moved = moved.filter(|((_, before), (_, after))| before.owner != after.owner);
    Ring {
        members: size.into(),
        off_partitions: (worst.0 * 1e3).round() / 1e3,
        keys_off_percent: (worst.1 * 1e4).round() / 1e2,
        moved: moved.count(),
        least: PARTITIONS / (usize::from(size) + 1),
    }
}

/// The numbers of partitions and keys that `member` owns.
fn owned(table: &PartitionTable, member: NodeId, keys: &[u32]) -> (f64, f64) {
    let assigned = table.iter().zip(keys);
    let assigned = assigned.filter(|((_, assignment), _)| assignment.owner == Some(member));
    assigned.fold((0.0, 0.0), |(owned, owned_keys), (_, keys)| {
        (owned + 1.0, owned_keys + f64::from(*keys))
    })
}

fn member(number: u16) -> Member {
    Member {
        id: NodeId(number.into()),
        name: format!("n{number}").into(),
        host: "127.0.0.1".into(),
        grpc_port: 1,
        zone: Zone::new(["a", "b", "c"][usize::from(number) % 3]),
        weight: 1,
        status: MemberStatus::Up,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_within_one_partition_and_moves_are_minimal() {
        let keys = keys_by_partition();
        for size in [3, 12, 100] {
            let ring = ring(size, &keys);
            assert!(ring.off_partitions < 1.0, "{ring:?}");
            assert!(
                (ring.least..=ring.least + 1).contains(&ring.moved),
                "{ring:?}"
            );
        }
    }
}
