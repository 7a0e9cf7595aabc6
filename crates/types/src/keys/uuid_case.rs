//! Lowercases the UUIDs in a key, so that all case variants map to one cache entry. Pure.

use super::{UUID_BYTES, is_uuid};

/// Returns `key` with its UUIDs in lowercase, or `None` if that changes nothing.
///
/// Bit `i` of `uuid_parts` is set if part `i` of the key is a UUID. A malformed UUID is left as it is.
#[inline]
pub fn lowercase_uuids(key: &[u8], uuid_parts: impl FnOnce() -> u8) -> Option<Vec<u8>> {
    if key.len() < UUID_BYTES {
        return None;
    }
    let uuid_parts = uuid_parts();
    if uuid_parts == 0 || !key.iter().any(u8::is_ascii_uppercase) {
        return None;
    }
    lowercase_parts(key, uuid_parts)
}

#[cold]
fn lowercase_parts(key: &[u8], uuid_parts: u8) -> Option<Vec<u8>> {
    let mut normalized = key.to_vec();
    for (bit, part) in (0..u8::BITS).zip(normalized.split_mut(|byte| *byte == b'/')) {
        if uuid_parts & (1 << bit) != 0 && is_uuid(&part.to_ascii_lowercase()) {
            part.make_ascii_lowercase();
        }
    }
    (normalized != key).then_some(normalized)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_uuids_in_declared_parts_are_lowercased() {
        let lower = "01890a5d-ac96-774b-bcce-b302099a8057";
        let upper = lower.to_uppercase();
        for (key, parts, expected) in [
            (upper.clone(), 0b1, Some(lower.to_owned())),
            (upper.clone(), 0, None),
            (lower.to_owned(), 0b1, None),
            (format!("{{{upper}}}"), 0b1, None),
            (format!("Tom/{lower}"), 0b10, None),
            (
                format!("{upper}/A~1B/{upper}"),
                0b100,
                Some(format!("{upper}/A~1B/{lower}")),
            ),
        ] {
            let normalized = lowercase_uuids(key.as_bytes(), || parts);
            assert_eq!(normalized, expected.map(String::into_bytes), "{key}");
        }
    }
}
