//! Reads input files with a size limit, and decodes the text encodings that editors commonly use.
//!
//! The limit counts the bytes read, so it also holds for pipes and devices, whose size is unknown. All functions block
//! the thread. Errors omit the path, which the caller may have to redact.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use crate::config::ByteSize;

/// The limit for files with certificates, keys or passwords.
pub const SECRET_MAX_BYTES: u64 = 1 << 20;

/// Reads a text file of at most `max_bytes`, as [`decode`] and [`normalize`] describe.
pub fn read_text(path: &Path, max_bytes: u64) -> io::Result<String> {
    decode(read_bytes(path, max_bytes)?).map(normalize)
}

/// Removes a final DOS end-of-file character, and converts the line endings if all are CR. Parsers accept CRLF.
pub fn normalize(mut text: String) -> String {
    text.truncate(text.trim_end_matches('\u{1a}').len());
    if text.contains('\n') {
        text
    } else {
        text.replace('\r', "\n")
    }
}

/// Reads a file of at most `max_bytes`. A larger regular file is refused without reading it.
pub fn read_bytes(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() > max_bytes {
        return Err(too_large(max_bytes));
    }
    read_limited(file, max_bytes)
}

/// Reads `source` to its end. Fails with [`ErrorKind::FileTooLarge`] at the first byte beyond `max_bytes`.
pub fn read_limited(source: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut limited = source.take(max_bytes.saturating_add(1));
    if limited.read_to_end(&mut bytes)? as u64 > max_bytes {
        return Err(too_large(max_bytes));
    }
    Ok(bytes)
}

fn too_large(max_bytes: u64) -> io::Error {
    let reason = format!("file exceeds the size limit of {}", ByteSize(max_bytes));
    io::Error::new(ErrorKind::FileTooLarge, reason)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and drops the mark. The error names any other encoding that can
/// be recognized, or else the first invalid line.
pub fn decode(mut bytes: Vec<u8>) -> io::Result<String> {
    match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(invalid("text is encoded as UTF-32"));
        }
        [0xff, 0xfe, rest @ ..] => return decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => return decode_utf16(rest, u16::from_be_bytes),
        [1..=0x7f, 0, 1..=0x7f, 0, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => {
            return Err(invalid("text looks like UTF-16 without a byte order mark"));
        }
        [0x1f, 0x8b, ..] => return Err(invalid("file is compressed with gzip")),
        [0xef, 0xbb, 0xbf, ..] => drop(bytes.drain(..3)),
        _ => {}
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        invalid(&format!("line {line} is not valid UTF-8"))
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err(invalid(
            "text has a UTF-16 byte order mark but is not valid UTF-16",
        )),
    }
}

fn invalid(cause: &str) -> io::Error {
    let reason = format!("{cause}; save the file as UTF-8 text");
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_inclusive_and_holds_for_endless_input() {
        assert_eq!(read_limited(&b"abcd"[..], 4).unwrap(), b"abcd");
        let error = read_limited(&b"abcde"[..], 4).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        let error = read_limited(io::repeat(0), 2048).unwrap_err();
        assert_eq!(error.to_string(), "file exceeds the size limit of 2KiB");
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let marked = "\u{feff}a = 'é𝄞'\r\n";
        for bytes in [
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(bytes).unwrap(), "a = 'é𝄞'\r\n");
        }
    }

    #[test]
    fn an_unsupported_encoding_is_named() {
        let cases: [(&[u8], &str); 6] = [
            (b"a\nJos\xe9\n", "line 2 is not valid UTF-8"),
            (b"a\0b\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfea", "not valid UTF-16"),
            (b"\xfe\xff\xd8\0", "not valid UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\x1f\x8b\x08", "gzip"),
        ];
        for (bytes, expected) in cases {
            let reason = decode(bytes.to_vec()).unwrap_err().to_string();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
