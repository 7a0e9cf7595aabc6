//! Properties of the load generator's RESP decoder.

use bytes::BytesMut;

use super::decoder::{Decoder, Shape};
use gcache_types::property::{Property, texts};

/// Fuzz properties of the RESP reply decoder.
pub const PROPERTIES: &[Property] = &[Property {
    name: "loadgen-reply",
    check: reply,
    seeds: || {
        texts(&[
            "+OK\r\n",
            ":1\r\n",
            "$3\r\n630\r\n",
            "-TRYAGAIN deadline: no node responded\r\n",
            "*2\r\n$-1\r\n$1\r\na\r\n",
            "*3\r\n$1\r\na\r\n$11\r\ngcache; hit\r\n:0\r\n",
        ])
    },
    tokens: "\r\n + - : $ * $-1 *3 99999999999",
}];

/// Splitting the input changes nothing, and an error's name is safe to print.
fn reply(input: &[u8]) {
    for shape in [
        Shape::Status,
        Shape::Count,
        Shape::Value,
        Shape::ValueWithStatus,
        Shape::Values(2),
    ] {
        let decode = |chunk_bytes: usize| {
            let (mut decoder, mut buffer) = (Decoder::new(shape, true), BytesMut::new());
            input.chunks(chunk_bytes).find_map(|chunk| {
                buffer.extend_from_slice(chunk);
                decoder.decode(&mut buffer).transpose()
            })
        };
        let whole = decode(usize::MAX);
        assert_eq!(decode(1 + input.len() / 256), whole);
        if let Some(name) = whole.and_then(Result::ok).and_then(|reply| reply.error) {
            assert!(name.bytes().all(|byte| matches!(byte, b' '..=b'~')));
        }
    }
}
