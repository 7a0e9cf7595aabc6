//! Reads a token file from disk, with a size limit.

use std::io;
use std::path::Path;

use crate::config::TokenList;
use crate::file::read_bytes;

/// Enough for about a thousand tokens. Guards against a path to the wrong file.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Reads and parses the file at `path`, which may be a pipe. Blocks the thread.
pub fn read_token_file(path: &Path) -> io::Result<TokenList> {
    Ok(TokenList::from_file(&read_bytes(path, MAX_FILE_BYTES)?))
}
