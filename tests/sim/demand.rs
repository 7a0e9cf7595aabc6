//! Checks the sizing and hot key estimates against replays of the same workload.

use gcache_core::cache::{
    Cache, Fill, Freshness, Limits, Loaded, LookupResult, Request, Role, SIZES, Stamps,
};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Millis, Tenure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

/// Zipf-distributed lookups in two groups with different value sizes and TTLs.
struct Load {
    random: SmallRng,
    ranks: Zipf<f64>,
}

const WIDE: GroupId = GroupId(1);
const BRIEF: GroupId = GroupId(2);

impl Load {
    fn new(keys: u32, exponent: f64) -> Self {
        Self {
            random: SmallRng::seed_from_u64(7),
            ranks: Zipf::new(f64::from(keys), exponent).expect("the parameters are positive"),
        }
    }

    fn next(&mut self) -> (GroupId, String, usize) {
        let rank = self.ranks.sample(&mut self.random) as u64;
        if self.random.random_ratio(1, 4) {
            (BRIEF, format!("brief-{rank}"), 64)
        } else {
            (WIDE, format!("wide-{rank}"), 100 + rank as usize % 900)
        }
    }
}

const STAMPS: Stamps = Stamps {
    tenure: Tenure(10),
    inherits: None,
    copies: None,
    generation: Generation(3),
};

fn fill(group: GroupId, now: Millis) -> Fill {
    Fill {
        stamps: STAMPS,
        freshness: Freshness {
            ttl_ms: if group == WIDE { 3_600_000 } else { 60_000 },
            jitter: 0,
            stale_ms: 500,
            stale_if_error_ms: 5_000,
            negative_ttl_ms: 300,
            error_ttl_ms: 200,
            max_value_bytes: 1 << 20,
        },
        now,
        load_started: now,
        random: 0,
    }
}

/// A cache and its clock after a replay.
struct Replay {
    cache: Cache,
    now: Millis,
}

/// Replays `all` lookups, one per millisecond. Also returns each group's hit ratio after the first `warm_up`.
fn run(mut load: Load, memory_bytes: u64, (warm_up, all): (u64, u64)) -> (Replay, [f64; 2]) {
    let cache = Cache::new(Limits {
        memory_bytes,
        max_waiters_per_key: 100,
        max_waiters_per_group: 100,
        max_waiters: 200,
    });
    let mut now = Millis(100_000);
    let mut counts = [(0.0, 0.0); 2];
    for number in 0..all {
        now.0 += 1;
        if number % 1_000 == 0 {
            cache.sweep(now);
            cache.sweep_sample(now);
        }
        let (group, key, bytes) = load.next();
        let found = cache.get_or_join(&Request {
            group,
            key: key.as_bytes(),
            hash: KeyHash::of(group, key.as_bytes()),
            role: Role::Owner,
            stamps: STAMPS,
            now,
        });
        let is_hit = matches!(found, LookupResult::Fresh(_));
        if let LookupResult::Lead { lead, .. } = found {
            lead.finish(Loaded::Value(&vec![0; bytes]), &fill(group, now));
        }
        if number >= warm_up {
            let (hits, lookups) = &mut counts[group.0 as usize - 1];
            *hits += f64::from(u8::from(is_hit));
            *lookups += 1.0;
        }
    }
    let ratios = counts.map(|(hits, lookups)| hits / lookups);
    (Replay { cache, now }, ratios)
}

#[test]
fn sizing_estimates_are_within_two_points_of_a_replay() {
    const MEMORY: u64 = 24 << 20;
    const LOOKUPS: (u64, u64) = (450_000, 900_000);
    const OFF_MAX: f64 = 0.02;
    let load = || Load::new(200_000, 0.9);
    let (replay, present) = run(load(), MEMORY, LOOKUPS);
    let estimates = replay.cache.estimates(replay.now);
    for (place, group) in [WIDE, BRIEF].into_iter().enumerate() {
        let found = estimates[&group].present.hit_ratio;
        assert!(
            (found - present[place]).abs() < OFF_MAX,
            "{group}: {found} is {present:?}"
        );
    }
    for (size, times) in SIZES.into_iter().enumerate() {
        let (_, replayed) = run(load(), (MEMORY as f64 * times) as u64, LOOKUPS);
        for (place, group) in [WIDE, BRIEF].into_iter().enumerate() {
            let estimate = estimates[&group].sizes[size];
            let off = estimate.hit_ratio - replayed[place];
            assert!(
                off.abs() < OFF_MAX,
                "{group} with {times} × the memory: {estimate:?}, and is {replayed:?}"
            );
            assert!((estimate.hit_ratio + estimate.load_ratio - 1.0).abs() < 0.02);
        }
    }
}

#[test]
fn the_hottest_keys_are_reported_with_their_rates() {
    let (replay, _) = run(Load::new(100_000, 1.1), 4 << 20, (0, 300_000));
    let hottest = replay.cache.hottest(replay.now, None, 5);
    assert_eq!(&*hottest[0].key, b"wide-1");
    assert!(
        hottest.is_sorted_by(|a, b| a.calls_per_second >= b.calls_per_second),
        "{hottest:?}"
    );
    let calls = replay.cache.estimates(replay.now);
    let calls: f64 = calls.values().map(|group| group.calls_per_second).sum();
    assert!((900.0..1_100.0).contains(&calls), "one per ms: {calls}");

    let brief = replay.cache.hottest(replay.now, Some(BRIEF), 3);
    assert_eq!(&*brief[0].key, b"brief-1");
    assert!(brief.iter().all(|hot| hot.group == BRIEF));

    let [one, ten, hundred] = replay.cache.hot_shares(replay.now);
    let first = hottest[0].calls_per_second / calls;
    assert!((one - first).abs() < 0.001, "{one} is {first}");
    assert!(one < ten && ten < hundred && hundred < 1.0);
}
