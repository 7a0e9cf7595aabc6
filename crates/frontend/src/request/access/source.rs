//! Loads the tokens of one `frontend.tokens` entry, and reloads them if they come from a file.
//!
//! Each entry is reloaded on its own, so a broken or blocked file cannot delay a revocation in another.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use parking_lot::RwLock;
use subtle::ConstantTimeEq;
use tokio::time::{Instant, sleep, timeout_at};

use gcache_runtime::config::{
    Token, TokenList, TokenSource, TokenWarning, redact_path, redact_variable,
};
use gcache_runtime::security::{read_token_file, read_variable};
use gcache_runtime::shutdown::Reloads;
use gcache_runtime::task::spawn_blocking;
use gcache_types::token_proof::{TokenDigest as Digest, digest as sha256};

/// The time between two reads of a token file.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The delay before rereading a file that is unreadable or has no token, which can happen while it is being replaced.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long tokens stay valid after the last successful read, if later reads block or fail with a transient error such
/// as running out of file descriptors.
const RELOAD_GRACE: Duration = Duration::from_secs(60);

/// The maximum number of warnings per version of a file.
const MAX_WARNINGS: usize = 100;

/// One entry of `frontend.tokens` with its current tokens.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) config: Token,
    current: RwLock<Tokens>,
}

#[derive(Default, PartialEq, Eq)]
struct Tokens {
    digests: Vec<Digest>,
    warnings: Vec<TokenWarning>,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} tokens", self.digests.len())
    }
}

impl From<TokenList> for Tokens {
    fn from(list: TokenList) -> Self {
        let tokens = list.tokens.iter().chain(&list.whole_lines);
        let digests = tokens.map(|token| sha256(token.as_bytes()));
        Self {
            digests: digests.collect(),
            warnings: list.warnings.into_iter().take(MAX_WARNINGS).collect(),
        }
    }
}

impl Entry {
    /// Loads the entry's tokens. Blocks the thread.
    ///
    /// # Errors
    /// The source cannot be read or has no valid token. The reason contains no secret.
    pub(super) fn open(config: Token) -> Result<Self, String> {
        let current: Tokens = match &config.source {
            TokenSource::Digest(digest) => Tokens {
                digests: vec![*digest],
                warnings: Vec::new(),
            },
            TokenSource::Variable(name) => {
                let value = read_variable(name).map_err(|reason| {
                    let name = redact_variable(name);
                    format!("cannot read environment variable {name}: {reason}")
                })?;
                TokenList::from_variable(&value).into()
            }
            TokenSource::File(path) => read_token_file(path)
                .map_err(|error| format!("cannot read file {}: {error}", redact_path(path)))?
                .into(),
        };
        if current.digests.is_empty() {
            let reasons = current
                .warnings
                .iter()
                .map(|warning| format!("\n  {warning}"));
            return Err(format!("no token found{}", reasons.collect::<String>()));
        }
        current.log_warnings(&config.name);
        Ok(Self {
            config,
            current: RwLock::new(current),
        })
    }

    /// Whether `candidate` is the digest of one of the entry's tokens. Compares all digests in constant time.
    pub(super) fn contains(&self, candidate: &Digest) -> bool {
        let current = self.current.read();
        let digests = current.digests.iter();
        digests.fold(false, |found, digest| {
            found | bool::from(digest[..].ct_eq(&candidate[..]))
        })
    }

    pub(super) fn digests(&self) -> Vec<Digest> {
        self.current.read().digests.clone()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current.read().digests.is_empty()
    }

    /// Reloads the entry's file until it is cancelled. Returns at once if the entry has no file.
    pub(super) async fn reload_periodically(&self, mut reloads: Reloads) {
        let TokenSource::File(path) = &self.config.source else {
            return;
        };
        let mut deadline = Instant::now() + RELOAD_GRACE;
        loop {
            reloads.tick(RELOAD_INTERVAL).await;
            let mut result = self.read(path, deadline).await;
            if !result.as_ref().is_ok_and(|list| !list.tokens.is_empty()) {
                sleep(RETRY_DELAY).await;
                result = self.read(path, deadline).await;
            }
            if result.is_ok() {
                deadline = Instant::now() + RELOAD_GRACE;
            }
            self.apply(result, Instant::now() < deadline);
        }
    }

    /// Reads the file. If the read is still blocked at `deadline`, revokes the tokens and keeps waiting.
    async fn read(&self, path: &Path, deadline: Instant) -> io::Result<TokenList> {
        let path = path.to_owned();
        let mut task = spawn_blocking(move || read_token_file(&path));
        // The deadline may have passed while this process was suspended, so allow a minimum time for the read.
        let deadline = deadline.max(Instant::now() + RELOAD_INTERVAL);
        if let Ok(result) = timeout_at(deadline, &mut task).await {
            return result?;
        }
        self.apply(Err(ErrorKind::TimedOut.into()), false);
        task.await?
    }

    /// Replaces the tokens with the result of a read.
    fn apply(&self, result: io::Result<TokenList>, is_within_grace: bool) {
        let token = &self.config.name;
        let next = match result {
            Ok(list) => Tokens::from(list),
            Err(error) if is_within_grace && is_transient(&error) => {
                tracing::error!(token, %error, "failed to read a token file, keeping its tokens for up to a minute");
                return;
            }
            Err(error) => {
                *self.current.write() = Tokens::default();
                tracing::error!(token, %error, "failed to read a token file, its tokens are revoked");
                return;
            }
        };
        if next == *self.current.read() {
            return;
        }
        next.log_warnings(token);
        let count = next.digests.len();
        *self.current.write() = next;
        if count == 0 {
            tracing::warn!(token, "tokens reloaded, and the file contains none");
        } else {
            tracing::info!(token, count, "tokens reloaded");
        }
    }
}

impl Tokens {
    fn log_warnings(&self, token: &str) {
        for warning in &self.warnings {
            tracing::warn!(token, %warning, "token source has a line that needs review");
        }
    }
}

/// Whether `error` is a failure of the host, and not the result of a change to the file.
fn is_transient(error: &io::Error) -> bool {
    !matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::PermissionDenied
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory
            | ErrorKind::FileTooLarge
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "app-0123456789abcdef";

    fn open(text: &str) -> Result<Entry, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Entry::open(Token {
            name: "app".into(),
            source: TokenSource::File(file.path().to_owned()),
            scopes: Vec::new(),
            groups: Vec::new(),
        })
    }

    #[test]
    fn a_source_without_a_token_is_a_startup_error() {
        for (text, reason) in [
            ("", "no token found"),
            ("# token of the shop service", "no token found"),
            ("\nshort", "line 2 is skipped: a token must be at least 16"),
            (&"x".repeat(70_000), "size limit of 64KiB"),
        ] {
            let error = open(text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_is_briefly_missing_keeps_its_tokens() {
        // `open` deletes the file.
        let entry = open(TOKEN).unwrap();
        let TokenSource::File(path) = &entry.config.source else {
            unreachable!("`open` uses a file");
        };
        let replace = async {
            sleep(RELOAD_INTERVAL + RETRY_DELAY / 2).await;
            assert!(entry.contains(&sha256(TOKEN.as_bytes())));
            std::fs::write(path, TOKEN).unwrap();
            sleep(RETRY_DELAY).await;
            std::fs::remove_file(path).unwrap();
            assert!(entry.contains(&sha256(TOKEN.as_bytes())));
            sleep(RELOAD_INTERVAL + RETRY_DELAY).await;
            assert!(!entry.contains(&sha256(TOKEN.as_bytes())));
        };
        tokio::select! {
            () = entry.reload_periodically(gcache_runtime::shutdown::Shutdown::new().reloads()) => unreachable!("the entry has a file"),
            () = replace => {}
        }
    }

    #[test]
    fn only_a_transient_error_keeps_tokens_and_only_within_the_grace_period() {
        let too_many_open_files = || io::Error::from_raw_os_error(24);
        for (result, is_within_grace, is_kept) in [
            (Ok(TokenList::from_file(TOKEN.as_bytes())), false, true),
            (Ok(TokenList::from_file(b"revoked")), true, false),
            (Ok(TokenList::from_file(b"")), true, false),
            (Err(ErrorKind::NotFound.into()), true, false),
            (Err(ErrorKind::PermissionDenied.into()), true, false),
            (Err(ErrorKind::FileTooLarge.into()), true, false),
            (Err(too_many_open_files()), true, true),
            (Err(too_many_open_files()), false, false),
        ] {
            let entry = open(TOKEN).unwrap();
            entry.apply(result, is_within_grace);
            assert_eq!(entry.contains(&sha256(TOKEN.as_bytes())), is_kept);
        }
    }
}
