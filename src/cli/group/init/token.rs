//! The token file of a generated statement group.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use ring::rand::{SystemRandom, generate};

use crate::cli::failure::Failure;
use crate::cli::private_file::{create_private, make_private};
use gcache_core::topology::model::group::MAX_GROUP_TOKENS;
use gcache_runtime::config::{TokenList, redact_path};
use gcache_runtime::security::read_token_file;
use gcache_runtime::telemetry::complain;
use gcache_sql::model::keys::sha256_hex;

/// Returns the `token_sha256` line for the tokens in `path`. Creates the file with a random token if it is missing.
/// The line is a secret, so a file that receives the standard output becomes private.
pub(super) fn field(path: &Path) -> Result<String, Failure> {
    let failure =
        |cause: String| Failure::Usage(format!("--token-file {}: {cause}", redact_path(path)));
    let list = match read_token_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create(path).and_then(|()| read_token_file(path))
        }
        list => list,
    };
    let tokens = list
        .map_err(|error| error.to_string())
        .and_then(checked)
        .map_err(failure)?;
    let output = io::stdout().as_fd().try_clone_to_owned();
    if let Err(error) = output.and_then(|it| make_private(&it.into(), false)) {
        complain(&format!(
            "gcache: warning: the output has token_sha256, a secret, but cannot be made private: {error}"
        ));
    }
    let digests: Vec<String> = tokens.iter().map(|it| sha256_hex(it.as_bytes())).collect();
    Ok(format!("token_sha256 = {digests:?}\n"))
}

/// The tokens of a file, if a group can have them.
pub(in crate::cli) fn checked(list: TokenList) -> Result<Vec<String>, String> {
    if let Some(warning) = list.warnings.first() {
        return Err(warning.to_string());
    }
    if !(1..=MAX_GROUP_TOKENS).contains(&list.tokens.len()) {
        return Err(format!(
            "expected 1 to {MAX_GROUP_TOKENS} tokens, one on each line"
        ));
    }
    Ok(list.tokens)
}

/// 256 random bits.
pub(in crate::cli) fn random_hex() -> io::Result<String> {
    let random = generate::<[u8; 32]>(&SystemRandom::new());
    let random = random.map_err(|_| io::Error::other("no random numbers are available"))?;
    Ok(sha256_hex(&random.expose()))
}

/// A new token. Without its prefix, it could be mistaken for its own digest.
pub(in crate::cli) fn random() -> io::Result<String> {
    Ok(format!("gct_{}", random_hex()?))
}

fn create(path: &Path) -> io::Result<()> {
    create_private(path, format!("{}\n", random()?).as_bytes())
}
