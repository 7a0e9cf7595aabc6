//! The properties of the parsers for `Gcache-After` and for snapshots.

use super::{After, Snapshot};
use gcache_types::property::{Property, texts};

/// Fuzz properties of the parsers for read tokens and snapshots.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "Gcache-After",
        check: |input| {
            let parsed = After::parse(input).ok();
            assert_eq!(parsed.is_some(), matches_grammar(input));
            if let Some(after) = parsed {
                assert_eq!(after.to_string().parse(), Ok(after));
            }
        },
        seeds: || texts(&["now", "00000001:16/B374D848", "ffffffff:0/0"]),
        tokens: "now : / 0 + FFFFFFFF",
    },
    Property {
        name: "snapshot",
        check: |input| {
            let text = String::from_utf8_lossy(input);
            let Ok(snapshot) = text.parse::<Snapshot>() else {
                return;
            };
            // Neither `xmax` nor a listed transaction is visible.
            for number in text.split_terminator([':', ',']).skip(1) {
                let xid: u64 = number.parse().expect("a snapshot consists of numbers");
                assert!(snapshot.widen(xid as u32) != xid || !snapshot.is_visible(xid as u32));
            }
        },
        seeds: || texts(&["6839:6839:", "4294967290:4294967299:4294967290,4294967297"]),
        tokens: ": , 0 4294967296 18446744073709551615",
    },
];

/// Whether the input is `now`, or `HEX:HEX/HEX` with one to eight digits each and a timeline above zero.
fn matches_grammar(input: &[u8]) -> bool {
    let is_separator = |byte: &u8| !byte.is_ascii_hexdigit();
    let separators = input.iter().copied().filter(is_separator);
    let mut numbers = input.split(is_separator);
    let mut timeline = input.iter().take_while(|byte| !is_separator(byte));
    input == b"now"
        || separators.eq(*b":/")
            && numbers.all(|digits| (1..=8).contains(&digits.len()))
            && timeline.any(|digit| *digit != b'0')
}
