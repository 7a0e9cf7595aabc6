//! Parses the `traceparent` header (W3C Trace Context, level 1). Pure.

use std::num::NonZeroU64;

use gcache_types::ids::SpanContext;

/// The caller's trace context and sampling decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parent {
    /// Sampled, with the caller's span.
    Traced(SpanContext),
    /// Not sampled.
    NotTraced,
}

/// The length of a version 00 header: version, trace ID, span ID and flags, in hexadecimal.
const LENGTH: usize = 55;

/// The `sampled` trace flag.
const SAMPLED: u64 = 1;

impl Parent {
    /// Parses a header. Returns `None` if it is invalid, which callers treat as absent.
    pub(super) fn read(header: &[u8]) -> Option<Self> {
        // Later versions may append fields after another dash.
        let (prefix, rest) = header.split_at_checked(LENGTH)?;
        let [version, trace, span, flags] = parts(prefix)?;
        let is_longer = version != b"00" && rest.first() == Some(&b'-');
        if version == b"ff" || !(rest.is_empty() || is_longer) {
            return None;
        }
        hex(version)?;
        let (high, low) = trace.split_at(16);
        let trace = [hex(high)?, hex(low)?];
        let span = NonZeroU64::new(hex(span)?)?;
        if trace == [0, 0] {
            return None;
        }
        Some(match hex(flags)? & SAMPLED {
            0 => Self::NotTraced,
            _ => Self::Traced(SpanContext {
                trace,
                span: Some(span),
            }),
        })
    }
}

/// Splits a header into its four fields, and checks their lengths.
fn parts(header: &[u8]) -> Option<[&[u8]; 4]> {
    let mut parts = header.split(|byte| *byte == b'-');
    let mut next = |length| parts.next().filter(|part| part.len() == length);
    Some([next(2)?, next(32)?, next(16)?, next(2)?])
}

/// Parses lowercase hexadecimal digits.
fn hex(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0, |number, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_header_names_the_trace_the_span_and_whether_it_is_recorded() {
        let context = SpanContext {
            trace: [0x4bf9_2f35_77b3_4da6, 0xa3ce_929d_0e0e_4736],
            span: NonZeroU64::new(0x00f0_67aa_0ba9_02b7),
        };
        let read = |text: &str| Parent::read(text.as_bytes());
        assert_eq!(read(TRACED), Some(Parent::Traced(context)));
        assert_eq!(context.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
        let unsampled = TRACED.replace("-01", "-00");
        assert_eq!(read(&unsampled), Some(Parent::NotTraced));
        let later_version = TRACED.replace("00-4", "01-4") + "-more";
        assert_eq!(read(&later_version), Some(Parent::Traced(context)));
    }

    #[test]
    fn an_invalid_header_is_ignored() {
        let zero = "0".repeat(32);
        for text in [
            "",
            "00",
            &TRACED.to_uppercase(),
            &TRACED.replace("00-4", "ff-4"),
            &format!("{TRACED}-more"),
            &TRACED.replace('-', "_"),
            &format!("00-{zero}-00f067aa0ba902b7-01"),
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e473-600f067aa0ba902b7-01",
        ] {
            assert_eq!(Parent::read(text.as_bytes()), None, "{text}");
        }
    }
}
