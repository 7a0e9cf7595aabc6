//! Properties of the RESP parser and the command syntax.

use super::command;
use super::output;
use super::parser::{Parser, ProtocolError};
use gcache_types::property::{Property, texts};

/// The request size limit, low enough for mutated inputs to reach it.
const MAX_BYTES: usize = 300;

const TOKENS: &str = "\r\n \n * $ *1\r\n *2\r\n $3\r\n $0\r\n\r\n -1 0 99999999999999999999 \" ' \\x \\ GET DEL HELLO \
                      AUTH SETNAME CLIENT SETINFO SELECT GCACHE.GET AFTER POST a:1";

/// Fuzz properties of RESP request parsing.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "resp-splits",
        check: splits,
        seeds,
        tokens: TOKENS,
    },
    Property {
        name: "resp-round-trip",
        check: round_trip,
        seeds,
        tokens: TOKENS,
    },
    Property {
        name: "resp-commands",
        check: commands,
        seeds,
        tokens: TOKENS,
    },
];

fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "*2\r\n$3\r\nGET\r\n$7\r\nusers:1\r\n*1\r\n$4\r\nPING\r\n",
        "*3\r\n$4\r\nMGET\r\n$4\r\na:\r\n\r\n$0\r\n\r\n*0\r\n*-1\r\n\r\n",
        "HELLO 3 AUTH default \"p\\x41\\n\" SETNAME 'it\\'s'\r\nSELECT 0\n",
        "CLIENT SETINFO lib-name a\nCLIENT \"\\r\\n+OK\"\nGCACHE.GET a:1 AFTER now\n",
        "*1\r\n*1\r\n*1\r\n$2147483647\r\n",
    ])
}

type Request = Vec<Vec<u8>>;

/// Parses `input` as it arrives in pieces of the given sizes. Returns the requests, and the error that ends them.
fn parse(input: &[u8], mut piece: impl FnMut() -> usize) -> (Vec<Request>, Option<ProtocolError>) {
    let (mut parser, mut requests) = (Parser::default(), Vec::new());
    let (mut start, mut end) = (0, 0);
    loop {
        match parser.parse(&input[start..end], MAX_BYTES) {
            Ok(Some(frame)) => {
                assert!((1..=MAX_BYTES).contains(&frame.len));
                requests.push(frame.args.iter().map(<[u8]>::to_vec).collect());
                start += frame.len;
            }
            Ok(None) if end < input.len() => {
                // The parser waits for no more than the limit and one length header.
                assert!(end - start <= MAX_BYTES + 24);
                end = input.len().min(end.saturating_add(piece()));
            }
            Ok(None) => return (requests, None),
            Err(error) => return (requests, Some(error)),
        }
    }
}

/// The result does not depend on how the bytes are split.
fn splits(input: &[u8]) {
    let whole = parse(input, || usize::MAX);
    assert_eq!(parse(input, || 1), whole);
    let mut random = fastrand::Rng::with_seed(xxhash_rust::xxh3::xxh3_64(input));
    assert_eq!(parse(input, || random.usize(1..32)), whole);
}

/// Arguments with arbitrary bytes round-trip through encoding and parsing.
fn round_trip(input: &[u8]) {
    let args: Vec<_> = input.split(|&byte| byte == b' ').collect();
    let mut encoded = Vec::new();
    output::array(&mut encoded, args.len());
    args.iter().for_each(|arg| output::bulk(&mut encoded, arg));
    let mut parser = Parser::default();
    let Ok(Some(frame)) = parser.parse(&encoded, encoded.len()) else {
        panic!("a valid request was not parsed");
    };
    assert!(frame.len == encoded.len() && frame.args.iter().eq(args));
}

/// A rejected command gets exactly one short line.
fn commands(mut input: &[u8]) {
    let mut parser = Parser::default();
    while let Ok(Some(frame)) = parser.parse(input, usize::MAX) {
        if !frame.args.is_empty()
            && let Err(error) = command::parse(frame.args)
        {
            let line = error.as_bytes();
            let controls = line.iter().filter(|byte| byte.is_ascii_control());
            assert!(line.ends_with(b"\r\n") && controls.count() == 2 && line.len() < 1_024);
        }
        input = &input[frame.len..];
    }
}
