//! The token file of a generated statement group.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ring::rand::{SystemRandom, generate};

use crate::cli::failure::Failure;
use crate::config::redact_path;
use crate::security::read_token_file;
use crate::statements::keys::sha256_hex;
use crate::topology::model::group::MAX_GROUP_TOKENS;

/// Returns the `token_sha256` line for the tokens in `path`. Creates the file with a random token if it is missing.
pub(super) fn field(path: &Path) -> Result<String, Failure> {
    let failure =
        |cause: String| Failure::Usage(format!("--token-file {}: {cause}", redact_path(path)));
    let list = match read_token_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create(path).and_then(|()| read_token_file(path))
        }
        list => list,
    };
    let list = list.map_err(|error| failure(error.to_string()))?;
    if let Some(warning) = list.warnings.first() {
        return Err(failure(warning.to_string()));
    }
    if !(1..=MAX_GROUP_TOKENS).contains(&list.tokens.len()) {
        return Err(failure(format!(
            "expected 1 to {MAX_GROUP_TOKENS} tokens, one on each line"
        )));
    }
    let digests: Vec<String> = list
        .tokens
        .iter()
        .map(|it| sha256_hex(it.as_bytes()))
        .collect();
    Ok(format!("token_sha256 = {digests:?}\n"))
}

fn create(path: &Path) -> io::Result<()> {
    let random = generate::<[u8; 32]>(&SystemRandom::new());
    let random = random.map_err(|_| io::Error::other("no random numbers are available"))?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    // Without a prefix, it could be mistaken for its own digest.
    writeln!(file, "gct_{}", sha256_hex(&random.expose()))?;
    file.sync_all()
}
