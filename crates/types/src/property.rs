//! Properties of parsers, in the form that both the seeded tests and the fuzzer run. Pure.
//!
//! A module whose parser is private declares its properties in a child module named `fuzz`. `tests/fuzz/targets/mod.rs` groups
//! them into targets. None of this is compiled into the executable.

/// An invariant that must hold for every input of a parser.
pub struct Property {
    /// Identifies the property in a failure.
    pub name: &'static str,
    /// Panics if the property does not hold for this input.
    pub check: fn(&[u8]),
    /// Generates the inputs that mutation starts from, most of them valid. At least one.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Tokens of the grammar that mutation inserts, separated by spaces.
    pub tokens: &'static str,
}

/// The limit on peak heap usage while checking an input of this length.
///
/// The factor covers a decoded struct for every two bytes of input. A parser that preallocates from an unchecked length
/// field exceeds the limit.
#[must_use]
pub fn allocation_limit(input_bytes: usize) -> usize {
    (8 << 20) + 512 * input_bytes
}

/// A placeholder credential. No output may contain it.
pub const SECRET: &str = "Zq7xWk3v";

/// Converts texts to seeds.
pub fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Removes a little-endian number of `N` bytes from the front of `input`. Missing bytes count as zero.
pub fn take<const N: usize>(input: &mut &[u8]) -> u64 {
    let (head, rest) = input.split_at(N.min(input.len()));
    *input = rest;
    head.iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// A password with [`SECRET`] at both ends and in place of each `$` of `input`, so that a leak of any part is detected.
pub fn password(input: &[u8]) -> String {
    format!("${}$", String::from_utf8_lossy(input)).replace('$', SECRET)
}

/// Panics if `output` contains [`SECRET`], as text or as the `Debug` form of its bytes.
#[track_caller]
pub fn assert_hides_secret(output: &str) {
    let bytes = format!("{:?}", SECRET.as_bytes());
    let is_shown = output.contains(SECRET) || output.contains(bytes.trim_matches(['[', ']']));
    assert!(!is_shown, "a secret is shown in {output}");
}
