//! The seeded checker catches violations.

use std::panic::catch_unwind;

use gcache_types::property::{Property, SECRET, assert_hides_secret, texts};

use seeded::{check, inputs};

fn property(check: fn(&[u8])) -> Property {
    Property {
        name: "the example",
        check,
        seeds: || texts(&["abc"]),
        tokens: "token",
    }
}

#[test]
fn the_inputs_are_the_same_in_every_run() {
    assert_eq!(
        inputs(&property(|_| {}), 100),
        inputs(&property(|_| {}), 100)
    );
}

#[test]
#[should_panic(expected = "the example fails for")]
fn a_violation_that_needs_a_mutation_is_caught() {
    check(
        &property(|input| assert!(!input.starts_with(b"token"))),
        1_000,
    );
}

#[test]
#[should_panic(expected = "the example fails for")]
fn memory_that_is_only_reserved_is_caught() {
    let reserve = |_: &[u8]| drop(std::hint::black_box(Vec::<u8>::with_capacity(64 << 20)));
    check(&property(reserve), 0);
}

#[test]
fn a_secret_is_caught_as_text_and_as_bytes() {
    let line = format!("key {SECRET}.");
    for output in [format!("{:?}", line.as_bytes()), line] {
        assert!(catch_unwind(|| assert_hides_secret(&output)).is_err());
    }
    assert_hides_secret("key ***.");
}
