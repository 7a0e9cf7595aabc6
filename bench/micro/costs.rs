//! Measures bulk operations on a node with ten million entries in 256 groups, and lookup latency during them.
//!
//! `cargo bench --bench costs`. Each operation runs twice: with a baseline whose time is proportional to the cache
//! size, and with the current implementation. A thread performs lookups throughout.

#![expect(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "it measures real time, and the table is the result"
)]

mod requests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use gcache::cache::{Cache, Entry, EntryParts, Feed, Kind, PartitionSet, Request, Walk};
use gcache::hash::{KeyHash, PARTITIONS};
use gcache::ids::{Epoch, Generation, GroupId, Millis, NodeId, Partition, Tenure};
use gcache::ownership::streams::expects;
use gcache::topology::model::partitions::{PartitionTable, PendingMove};
use gcache::topology::{Member, MemberStatus, View, Zone, place};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const ENTRIES: u32 = 10_000_000;
const GROUPS: u32 = 256;
/// Enough for all entries.
const MEMORY: u64 = 4 << 30;
const MEMBERS: u64 = 12;

/// The time at which all entries are stored.
const FILLED: Millis = Millis(1_000);
/// The time at which a tenth of the entries expire together.
const FIRST_END: u32 = 60_000;

fn group_of(index: u32) -> GroupId {
    GroupId(1 + index % GROUPS)
}

fn entry(index: u32) -> Entry {
    let key = requests::key(index);
    let group = group_of(index);
    Entry::new(&EntryParts {
        partition: KeyHash::of(group, &key).partition(),
        group,
        key: &key,
        value: &[7; requests::VALUE_BYTES],
        kind: Kind::Value,
        standby: false,
        tenure: Tenure(1),
        generation: Generation(1),
        filled_at: FILLED,
        fresh_ms: if (index / GROUPS).is_multiple_of(10) {
            FIRST_END
        } else {
            requests::fill().freshness.ttl_ms
        },
        stale_ms: 0,
        stale_if_error_ms: 0,
    })
}

fn fill(cache: &Cache) {
    let half = ENTRIES / 2;
    std::thread::scope(|scope| {
        for indices in [0..half, half..ENTRIES] {
            scope.spawn(move || indices.for_each(|index| assert!(cache.put(&entry(index)))));
        }
    });
}

/// Samples lookup latency periodically until `is_over` is set. Returns the p99.9 and the maximum.
fn look_up(cache: &Cache, is_over: &AtomicBool) -> (Duration, Duration) {
    const EVERY: Duration = Duration::from_micros(50);
    let mut took = Vec::new();
    while !is_over.load(Ordering::Relaxed) || took.len() < 1_000 {
        let index = fastrand::u32(..ENTRIES);
        let (key, group) = (requests::key(index), group_of(index));
        let request = Request {
            group,
            hash: KeyHash::of(group, &key),
            ..requests::request(&key)
        };
        let began = Instant::now();
        std::hint::black_box(cache.get(&request));
        took.push(began.elapsed());
        while began.elapsed() < EVERY {
            std::hint::spin_loop();
        }
    }
    took.sort_unstable();
    (took[took.len() * 999 / 1_000], took[took.len() - 1])
}

/// Prints the duration of `event` and the lookup latency during it.
fn row(cache: &Cache, name: &str, event: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let looking = scope.spawn(|| look_up(cache, &is_over));
        let began = Instant::now();
        event();
        let took = began.elapsed();
        is_over.store(true, Ordering::Relaxed);
        let (most, longest) = looking.join().expect("it only looks");
        println!("{name:<66} {took:>10.1?} {most:>10.1?} {longest:>10.1?}");
    });
}

/// Walks the partitions into a feed, which is drained immediately.
fn walk(cache: &Cache, partitions: PartitionSet, is_meant: impl Fn(&Entry) -> bool) {
    let (mut walk, feed) = (Walk::over(partitions), Feed::new());
    while !walk.is_over() {
        cache.walk(&mut walk, &feed, FILLED, &is_meant);
        drop(feed.take(usize::MAX));
    }
}

/// The partitions that each remaining member receives when one member leaves.
fn shares() -> Vec<PartitionSet> {
    let all = (0..PARTITIONS as u16).map(Partition);
    let own: Vec<_> = all.filter(|at| u64::from(at.0) % MEMBERS == 0).collect();
    let others = MEMBERS as usize - 1;
    let of = |other| own.iter().copied().skip(other).step_by(others).collect();
    (0..others).map(of).collect()
}

fn all() -> PartitionSet {
    (0..PARTITIONS as u16).map(Partition).collect()
}

fn leave(cache: &Cache) {
    row(
        cache,
        "one of 12 leaves: every entry looked at for each of 11",
        || {
            for share in shares() {
                walk(cache, all(), |entry| share.contains(entry.partition()));
            }
        },
    );
    row(cache, "the same, by the records of its partitions", || {
        for share in shares() {
            walk(cache, share, |_| true);
        }
    });
}

/// A view in which every other partition moves to the first member.
fn moving() -> View {
    let member = |id| Member {
        id: NodeId(id),
        name: format!("node-{id}").into(),
        host: format!("10.0.0.{id}").into(),
        grpc_port: 8001,
        zone: Zone::new(format!("zone-{}", id % 3)),
        weight: 1,
        status: MemberStatus::Up,
    };
    let members: Vec<Member> = (1..=MEMBERS).map(member).collect();
    let placed = place(&members, None, Epoch(1));
    let table = PartitionTable::from_fn(|partition| {
        let mut at = placed[partition];
        if at.owner != Some(NodeId(1)) {
            at.move_to = Some(PendingMove {
                to: NodeId(1),
                tenure: Tenure(2),
            });
        }
        at
    });
    View::new("bench", Epoch(2), members, &table, vec![]).expect("sound parts")
}

fn follow(cache: &Cache) {
    let (view, me) = (moving(), NodeId(1));
    let arriving = || view.moving().iter().map(|moving| moving.partition);
    row(
        cache,
        "a view while 3,755 partitions arrive: all moves for each",
        || {
            for partition in arriving() {
                let mut moving = view.moving().iter();
                let comes = moving.any(|moving| (moving.partition, moving.to) == (partition, me));
                assert!(std::hint::black_box(comes));
            }
        },
    );
    row(cache, "the same, by the partition's own move", || {
        for partition in arriving() {
            assert!(std::hint::black_box(expects(
                &view,
                me,
                partition,
                Tenure(2)
            )));
        }
    });
}

fn expire(cache: &Cache) {
    row(cache, "a million entries expire together", || {
        let now = Millis(FILLED.0 + u64::from(FIRST_END) + 1_000);
        cache.sweep(now);
    });
}

fn reset(cache: &Cache) {
    let due = |groups: std::ops::RangeInclusive<u32>, generation| -> BTreeMap<_, _> {
        groups
            .map(|group| (GroupId(group), Generation(generation)))
            .collect()
    };
    row(
        cache,
        "10 of 200 groups that change their source: a walk for each",
        || {
            for group in 1..=10 {
                cache.reset(&due(group..=group, 2));
            }
        },
    );
    row(cache, "all 200: one walk", || {
        cache.reset(&due(1..=200, 2));
    });
}

fn main() {
    let cache = requests::cache(MEMORY);
    let began = Instant::now();
    fill(&cache);
    println!(
        "{ENTRIES} entries of {GROUPS} groups in {:.1?}\n",
        began.elapsed()
    );
    println!(
        "{:<66} {:>10} {:>10} {:>10}",
        "", "took", "p99.9", "longest"
    );
    row(&cache, "nothing", || {
        std::thread::scope(|scope| {
            scope.spawn(|| std::thread::park_timeout(Duration::from_secs(1)));
        });
    });
    follow(&cache);
    leave(&cache);
    expire(&cache);
    reset(&cache);
}
