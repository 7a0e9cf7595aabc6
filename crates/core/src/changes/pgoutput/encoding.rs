//! Converts the stream's text to UTF-8. Pure.
//!
//! The server ends the stream at a byte that it cannot convert, in any column. So the stream uses a single-byte
//! encoding unchanged, and only keys and column names are converted, here.

use std::borrow::Cow;

/// The encoding of the text in a stream.
#[derive(Clone, Debug, Default)]
pub enum Encoding {
    /// Needs no conversion.
    #[default]
    Utf8,
    /// The characters of the bytes from 128 on; `None` for a byte without one.
    SingleByte(Box<[Option<char>; 128]>),
}

impl Encoding {
    /// A single-byte encoding, from 128 comma-separated items that are a character's UTF-8 in hexadecimal, or empty.
    pub fn from_characters(list: &str) -> Option<Self> {
        let character = |item: &str| {
            if item.is_empty() {
                return Some(None);
            }
            let bytes = u32::from_str_radix(item, 16).ok()?.to_be_bytes();
            let text = std::str::from_utf8(&bytes).ok()?;
            text.chars().next_back().map(Some)
        };
        let characters: Option<Vec<_>> = list.split(',').map(character).collect();
        Some(Self::SingleByte(characters?.try_into().ok()?))
    }

    /// `None` if the bytes have no equivalent in UTF-8.
    pub(super) fn decode<'a>(&self, bytes: &'a [u8]) -> Option<Cow<'a, str>> {
        match self {
            Self::SingleByte(characters) if !bytes.is_ascii() => {
                let character = |byte: &u8| match byte.checked_sub(128) {
                    Some(index) => characters[usize::from(index)],
                    None => Some(char::from(*byte)),
                };
                bytes
                    .iter()
                    .map(character)
                    .collect::<Option<String>>()
                    .map(Cow::Owned)
            }
            Self::SingleByte(_) | Self::Utf8 => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_byte_encoding_needs_all_its_bytes_and_may_have_gaps() {
        let list = format!("e282ac{}", ",".repeat(127));
        let encoding = Encoding::from_characters(&list).unwrap();
        assert_eq!(encoding.decode(b"5 \x80").as_deref(), Some("5 €"));
        assert_eq!(encoding.decode(b"\x81"), None);
        assert_eq!(encoding.decode("é".as_bytes()), None);
        for invalid in ["", &list[..100], &list.replace("e282ac", "e282")] {
            assert!(Encoding::from_characters(invalid).is_none(), "{invalid}");
        }
    }
}
