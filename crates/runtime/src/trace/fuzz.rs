//! A fuzz property: the `traceparent` parser agrees with a reference implementation of the grammar.

use std::num::NonZeroU64;

use super::parent::Parent;
use gcache_types::ids::SpanContext;
use gcache_types::property::{Property, texts};

/// Fuzz properties of the `traceparent` parser.
pub const PROPERTIES: &[Property] = &[Property {
    name: "traceparent",
    check: |input| assert_eq!(Parent::read(input), reference_parse(input)),
    seeds: || {
        let header = |version, flags| format!("{version}-{:032x}-{:016x}-{flags}", 1_u128 << 64, 1);
        texts(&[
            &header("00", "01"),
            &header("00", "00"),
            &header("fe", "03-more"),
        ])
    },
    tokens: "- 00 ff F +",
}];

/// Parses a header by the grammar of W3C Trace Context, level 1.
fn reference_parse(input: &[u8]) -> Option<Parent> {
    let text = String::from_utf8_lossy(input);
    let mut fields = text.split('-');
    let mut field = |digits: usize| {
        let is_hex = |field: &&str| {
            field
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        let field = fields
            .next()
            .filter(|field| field.len() == digits)
            .filter(is_hex)?;
        u128::from_str_radix(field, 16).ok()
    };
    let (version, trace, span, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
    if version == 0xff || version == 0 && fields.next().is_some() || trace == 0 || span == 0 {
        return None;
    }
    if flags & 1 == 0 {
        return Some(Parent::NotTraced);
    }
    Some(Parent::Traced(SpanContext {
        trace: [(trace >> 64) as u64, trace as u64],
        span: NonZeroU64::new(span as u64),
    }))
}
