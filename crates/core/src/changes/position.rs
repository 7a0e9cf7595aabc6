//! WAL positions, and the `Gcache-After` header that names one. Pure.

use std::fmt;
use std::str::FromStr;

/// A byte offset in PostgreSQL's WAL, written as in `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

/// An LSN on a timeline, written as in `00000001:16/B374D848`. LSNs of different timelines are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// PostgreSQL's timeline, which each promotion raises.
    pub timeline: u32,
    /// The offset on that timeline.
    pub lsn: Lsn,
}

/// The commits that a read must reflect: the value of `Gcache-After`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum After {
    /// Every commit that returned before the read began.
    Now,
    /// Every commit that returned before this position was read.
    Position(Position),
}

/// An error from parsing a position. The message does not include the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// Not an [`Lsn`].
    #[error("expected an LSN such as 16/B374D848")]
    Lsn,
    /// Not a [`Position`].
    #[error("expected a timeline and an LSN, such as 00000001:16/B374D848")]
    Position,
    /// Not an [`After`].
    #[error("expected `now`, or a timeline and an LSN such as 00000001:16/B374D848")]
    After,
}

impl Position {
    /// Whether the WAL up to this position includes `other`.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self.timeline == other.timeline && self.lsn >= other.lsn
    }
}

impl After {
    /// Parses a header value.
    ///
    /// # Errors
    /// The value is neither `now` nor a position.
    pub fn parse(value: &[u8]) -> Result<Self, PositionError> {
        str::from_utf8(value).map_or(Err(PositionError::After), str::parse)
    }
}

/// Parses one to eight hexadecimal digits, without a sign.
fn hex(text: &str) -> Option<u32> {
    let is_valid = text.len() <= 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u32::from_str_radix(text, 16).ok().filter(|_| is_valid)
}

impl FromStr for Lsn {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let halves = text.split_once('/');
        let halves = halves.and_then(|(high, low)| hex(high).zip(hex(low)));
        let (high, low) = halves.ok_or(PositionError::Lsn)?;
        Ok(Self(u64::from(high) << 32 | u64::from(low)))
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let (timeline, lsn) = text.split_once(':').ok_or(PositionError::Position)?;
        // Timelines start at 1.
        let timeline = hex(timeline).filter(|timeline| *timeline > 0);
        Ok(Self {
            timeline: timeline.ok_or(PositionError::Position)?,
            lsn: lsn.parse().map_err(|_| PositionError::Position)?,
        })
    }
}

impl FromStr for After {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        if text == "now" {
            return Ok(Self::Now);
        }
        let position = text.parse().map_err(|_| PositionError::After)?;
        Ok(Self::Position(position))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08X}:{}", self.timeline, self.lsn)
    }
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now => f.write_str("now"),
            Self::Position(position) => position.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_postgresql_writes_it() {
        let position = Position {
            timeline: 26,
            lsn: Lsn(0x16_0374_D848),
        };
        for text in ["0000001A:16/374D848", "1a:00000016/0374d848"] {
            assert_eq!(text.parse(), Ok(After::Position(position)), "{text}");
        }
        assert_eq!(position.to_string(), "0000001A:16/374D848");
        assert_eq!(After::parse(b"now"), Ok(After::Now));
    }

    #[test]
    fn a_malformed_token_is_rejected() {
        let texts = "|NOW|now |0/1|1:|1:0|1:0/|1:/0|:0/1|0:0/1|+1:0/1|1:+0/1|1:0/-1|1:0/1/2|1:1:0/1|\
                     1:0/000000001|100000000:0/1|1:0/g|1:0/1,now";
        for text in texts.split('|') {
            assert_eq!(text.parse::<After>(), Err(PositionError::After), "{text}");
        }
        assert_eq!(After::parse(b"\xff"), Err(PositionError::After));
    }
}
