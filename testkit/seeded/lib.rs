//! Checks a property on its seeds and on a fixed sequence of their mutations.

use std::alloc::System;
use std::panic::catch_unwind;

use alloc_tracker::{Allocator, Session};
use fastrand::Rng;

use gcache_types::property::{Property, allocation_limit};

/// Tracks allocations per thread, so that parallel tests do not affect each other.
#[global_allocator]
static ALLOCATOR: Allocator<System> = Allocator::system();

/// Numbers at the limits of their types, as text and as varints.
const BOUNDARIES: [&[u8]; 7] = [
    b"0",
    b"-1",
    b"65536",
    b"4294967296",
    b"18446744073709551615",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
];

/// The property's seeds, followed by `mutations` mutated ones. The mutations are the same in every run.
pub fn inputs(property: &Property, mutations: usize) -> Vec<Vec<u8>> {
    let seeds = (property.seeds)();
    let tokens = property.tokens.split(' ').map(str::as_bytes);
    let tokens: Vec<&[u8]> = tokens.chain(BOUNDARIES).collect();
    let mut random = Rng::with_seed(1);
    let mut inputs = seeds.clone();
    for seed in seeds.iter().cycle().take(mutations) {
        let mut input = seed.clone();
        for _ in 0..random.usize(1..=3) {
            mutate(&mut input, &tokens, &mut random);
        }
        inputs.push(input);
    }
    inputs
}

fn mutate(input: &mut Vec<u8>, tokens: &[&[u8]], random: &mut Rng) {
    let start = random.usize(..=input.len());
    let next = input.len().min(start + 1);
    let end = input.len().min(start + random.usize(1..=8));
    let token = tokens[random.usize(..tokens.len())].to_vec();
    let (range, replacement) = match random.u8(..10) {
        0 | 1 => (start..next, vec![random.u8(..)]),
        2 => (
            start..next,
            input[start..next].iter().map(|byte| byte ^ 1).collect(),
        ),
        3 => (start..end, Vec::new()),
        4 => (start..input.len(), Vec::new()),
        5 => (start..start, input[start..end].repeat(1 << random.u8(..9))),
        6 => (start..end, token),
        _ => (start..start, token),
    };
    input.splice(range, replacement);
}

/// Checks the property, and the [`allocation_limit`], on each of its [`inputs`].
pub fn check(property: &Property, mutations: usize) {
    let check = property.check;
    for input in inputs(property, mutations) {
        let result = catch_unwind(|| {
            let peak = peak_bytes(|| check(&input));
            assert!(
                peak <= allocation_limit(input.len()),
                "allocated {peak} bytes"
            );
        });
        assert!(
            result.is_ok(),
            "{} fails for b\"{}\"",
            property.name,
            input.escape_ascii()
        );
    }
}

/// The peak heap usage of `run`.
fn peak_bytes(run: impl FnOnce()) -> usize {
    let session = Session::new().no_stdout().no_file();
    let operation = session.operation("check");
    let span = operation.measure_thread().iterations(1);
    run();
    drop(span);
    let report = session.to_report();
    let (_, measurement) = report
        .operations()
        .next()
        .expect("one operation was measured");
    measurement
        .peak_outstanding_bytes()
        .expect("the allocator tracks the peak") as usize
}
