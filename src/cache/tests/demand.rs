//! What callers ask for: the hottest keys are named, and other sizes of the memory do what is foretold.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use super::*;

/// Look-ups in a row, each a millisecond later: two groups with values and lifetimes of their own.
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
            ranks: Zipf::new(f64::from(keys), exponent).unwrap(),
        }
    }

    fn next(&mut self) -> (GroupId, String, usize) {
        let rank = self.ranks.sample(&mut self.random) as u64;
        match self.random.random_ratio(1, 4) {
            true => (BRIEF, format!("brief-{rank}"), 64),
            false => (WIDE, format!("wide-{rank}"), 100 + rank as usize % 900),
        }
    }
}

/// Runs `load` against a cache of so much memory. The share of look-ups that were hits of each group, after
/// `warm_up` look-ups, and the cache.
fn run(mut load: Load, memory: u64, (warm_up, all): (u64, u64)) -> (Bench, [f64; 2]) {
    let mut bench = Bench::limited(memory, 100, 100);
    let mut hits = [(0.0, 0.0); 2];
    for number in 0..all {
        bench.later(1);
        if number % 1_000 == 0 {
            bench.cache.sweep(bench.now);
            bench.cache.sweep_sample(bench.now);
        }
        let (group, key, bytes) = load.next();
        let request = Request {
            group,
            key: key.as_bytes(),
            hash: KeyHash::of(group, key.as_bytes()),
            role: Role::Owner,
            stamps: bench.stamps,
            now: bench.now,
        };
        let found = bench.cache.get_or_join(&request);
        let is_hit = matches!(found, Found::Fresh(_));
        if let Found::Lead { lead, .. } = found {
            bench.rules.ttl_ms = if group == WIDE { 3_600_000 } else { 60_000 };
            lead.finish(Loaded::Value(&vec![0; bytes]), &bench.fill());
        }
        if number >= warm_up {
            let (hits, asked) = &mut hits[group.0 as usize - 1];
            *hits += f64::from(u8::from(is_hit));
            *asked += 1.0;
        }
    }
    (bench, hits.map(|(hits, asked)| hits / asked))
}

#[test]
fn other_sizes_of_the_memory_do_within_two_points_what_is_foretold() {
    const MEMORY: u64 = 24 << 20;
    const LOOK_UPS: (u64, u64) = (450_000, 900_000);
    const OFF_MAX: f64 = 0.02;
    let load = || Load::new(200_000, 0.9);
    let (bench, present) = run(load(), MEMORY, LOOK_UPS);
    let estimates = bench.cache.estimates(bench.now);
    for (place, group) in [WIDE, BRIEF].into_iter().enumerate() {
        let found = estimates[&group].present.hit_ratio;
        assert!(
            (found - present[place]).abs() < OFF_MAX,
            "{group}: {found} is {present:?}"
        );
    }
    for (size, times) in SIZES.into_iter().enumerate() {
        let (_, replayed) = run(load(), (MEMORY as f64 * times) as u64, LOOK_UPS);
        for (place, group) in [WIDE, BRIEF].into_iter().enumerate() {
            let foretold = estimates[&group].sizes[size];
            let off = foretold.hit_ratio - replayed[place];
            assert!(
                off.abs() < OFF_MAX,
                "{group} with {times} × the memory: {foretold:?}, and is {replayed:?}"
            );
            assert!((foretold.hit_ratio + foretold.load_ratio - 1.0).abs() < 0.02);
        }
    }
}

#[test]
fn the_hottest_keys_are_named_with_how_often_they_are_asked_for() {
    let (bench, _) = run(Load::new(100_000, 1.1), 4 << 20, (0, 300_000));
    let hottest = bench.cache.hottest(bench.now, None, 5);
    assert_eq!(&*hottest[0].key, b"wide-1");
    assert!(
        hottest.is_sorted_by(|a, b| a.calls_per_second >= b.calls_per_second),
        "{hottest:?}"
    );
    let calls = bench.cache.estimates(bench.now);
    let calls: f64 = calls.values().map(|group| group.calls_per_second).sum();
    assert!((900.0..1_100.0).contains(&calls), "one each ms: {calls}");

    let brief = bench.cache.hottest(bench.now, Some(BRIEF), 3);
    assert_eq!(&*brief[0].key, b"brief-1");
    assert!(brief.iter().all(|hot| hot.group == BRIEF));

    let [one, ten, hundred] = bench.cache.hot_shares(bench.now);
    let first = hottest[0].calls_per_second / calls;
    assert!((one - first).abs() < 0.001, "{one} is {first}");
    assert!(one < ten && ten < hundred && hundred < 1.0);
}

/// Loads more keys in turn than the memory holds, and takes each back at once if `is_deleted`. The hit ratio with the
/// largest memory, in which all would fit.
fn in_turn(is_deleted: bool) -> f64 {
    let mut bench = Bench::limited(1 << 20, 100, 100);
    bench.rules.ttl_ms = 600_000;
    let keys: Vec<String> = (0..10_000).map(|number| format!("key-{number}")).collect();
    for key in keys.iter().cycle().take(40_000) {
        bench.later(1);
        if let Found::Lead { lead, .. } = bench.ask(key) {
            lead.finish(Loaded::Value(b"value"), &bench.fill());
        }
        if is_deleted {
            bench.delete(key);
        }
    }
    let estimate = &bench.cache.estimates(bench.now)[&GROUP];
    estimate.sizes[SIZES.len() - 1].hit_ratio
}

#[test]
fn a_key_that_was_taken_back_is_a_miss_with_any_memory() {
    assert!(in_turn(false) > 0.6, "all but the first look-ups of each");
    assert!(in_turn(true) < 0.01);
}

#[test]
fn a_large_value_leaves_the_estimates_of_others_alone() {
    let mut bench = Bench::limited(8 << 20, 100, 100);
    bench.rules.ttl_ms = 600_000;
    let large = vec![0; 1 << 19];
    // Some of them are in the sample.
    for number in 0..400 {
        bench.later(1);
        bench.load(&format!("large-{number}"), Loaded::Value(&large));
        for other in 0..50 {
            let found = bench.ask(&format!("small-{other}"));
            if let Found::Lead { lead, .. } = found {
                lead.finish(Loaded::Value(b"value"), &bench.fill());
            }
        }
    }
    let estimate = &bench.cache.estimates(bench.now)[&GROUP];
    let gained = estimate.sizes[SIZES.len() - 1].hit_ratio - estimate.present.hit_ratio;
    assert!(gained.abs() < 0.02, "{estimate:?}");
}

#[test]
fn what_nobody_asks_for_any_more_is_forgotten() {
    let mut bench = Bench::new();
    bench.load_value("once", "value");
    for _ in 0..200 {
        assert!(matches!(bench.ask("once"), Found::Fresh(_)));
    }
    assert_eq!(bench.cache.estimates(bench.now).len(), 1);
    assert_eq!(&*bench.cache.hottest(bench.now, None, 10)[0].key, b"once");
    bench.later(3_600_000);
    assert!(bench.cache.estimates(bench.now).is_empty());
    assert!(bench.cache.hottest(bench.now, None, 10).is_empty());
}
