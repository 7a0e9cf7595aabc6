//! Rotating database credentials, from a file, a secret in AWS Secrets Manager or a command.
//!
//! Each source provides either a password or Secrets Manager's JSON with `username` and `password`, which supports
//! alternating-user rotation. A command's output is cached for [`CACHE_TTL`], because an IAM token is valid for 15
//! minutes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::secrets_manager::Secret;
use gcache_runtime::config::secret_region;
use gcache_runtime::file;
use gcache_runtime::task::{self, spawn_blocking};

/// The size limit for a password file or a command's output. An IAM token has about 1,500 bytes.
const MAX_BYTES: u64 = 16 << 10;

/// The timeout for `origin.password_command`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a secret or a command's output is used before it is read again.
const CACHE_TTL: Duration = Duration::from_mins(10);

/// A password, with an optional user name.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credential {
    pub(crate) user: Option<String>,
    pub(crate) password: Vec<u8>,
}

enum Source {
    File(PathBuf),
    Secret(Secret),
    /// A shell command and its environment variables.
    Command(String, Vec<(&'static str, String)>),
}

/// A provider of rotating credentials. Clones share state.
#[derive(Clone)]
pub(crate) struct Credentials(Arc<CredentialCache>);

struct CredentialCache {
    source: Source,
    /// The last credential that was read successfully, and when that read began.
    last: parking_lot::Mutex<Option<(Credential, Instant)>>,
    /// Held while the source is read. Stores the end time and error of the last failed read.
    reading: Mutex<Option<(Instant, String)>>,
    /// The error of the last refresh, if it failed and the cached credential is in use.
    last_error: parking_lot::Mutex<Option<String>>,
}

impl Credentials {
    fn new(source: Source, first: Option<Credential>) -> Self {
        Self(Arc::new(CredentialCache {
            source,
            last: parking_lot::Mutex::new(first.map(|first| (first, Instant::now()))),
            reading: Mutex::default(),
            last_error: parking_lot::Mutex::default(),
        }))
    }

    /// Credentials from `path`: a file, read immediately, or a secret's ARN, read at the first login.
    ///
    /// # Errors
    /// The file or the ARN is invalid.
    pub(super) fn from_file(path: PathBuf) -> Result<Self, String> {
        let text = path.to_string_lossy();
        if let Some(region) = secret_region(&text) {
            return Ok(Self::new(Source::Secret(Secret::new(&text, region)), None));
        }
        if text.starts_with("arn:") && !path.exists() {
            let expected = "arn:aws:secretsmanager:REGION:ACCOUNT:secret:NAME";
            return Err(format!(
                "origin.password_file: invalid secret ARN; expected {expected}"
            ));
        }
        let first = read(&path)?;
        if first.password.iter().any(|byte| b"\r\n".contains(byte)) {
            tracing::warn!(
                "origin.password_file has several lines, which are all sent as the password"
            );
        }
        Ok(Self::new(Source::File(path), Some(first)))
    }

    /// Credentials from a shell command, which first runs at the first login. `variables` are added to its environment,
    /// because a token may be valid for only one server.
    pub(super) fn from_command(command: String, variables: Vec<(&'static str, String)>) -> Self {
        Self::new(Source::Command(command, variables), None)
    }

    /// The error of the last refresh, if the cached credential is in use.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.0.last_error.lock().clone()
    }

    /// Returns the current credential. A file is read on every call; if that fails, for example while the file is being
    /// replaced, the cached credential is used.
    ///
    /// `refused` is a credential that the server has just rejected. It forces a refresh unless the cache already has a
    /// different one. Cancel-safe: a refresh continues in the background and updates the cache.
    ///
    /// # Errors
    /// The source failed, and no credential is cached.
    pub(crate) async fn current(&self, refused: Option<&Credential>) -> Result<Credential, String> {
        let (shared, refused) = (Arc::clone(&self.0), refused.cloned());
        let last = shared.last.lock().clone();
        if let (Source::Secret(_), Some((last, read_at)), None) = (&shared.source, last, &refused) {
            // Refresh in the background, so that an outage of Secrets Manager delays no login.
            if read_at.elapsed() >= CACHE_TTL && self.0.reading.try_lock().is_ok() {
                task::spawn(async move { shared.current(None).await });
            }
            return Ok(last);
        }
        let result = task::spawn(async move { shared.current(refused).await }).await;
        result.unwrap_or_else(|_| Err("the process is shutting down".into()))
    }
}

impl CredentialCache {
    async fn current(&self, refused: Option<Credential>) -> Result<Credential, String> {
        let requested_at = Instant::now();
        let mut failure = self.reading.lock().await;
        let last = self.last.lock().clone();
        // Logins that waited for a failed read share its result, so that they do not queue up for one timeout each.
        if let Some((_, reason)) = failure
            .as_ref()
            .filter(|(failed_at, _)| *failed_at > requested_at)
        {
            return last.map(|(cached, _)| cached).ok_or_else(|| reason.clone());
        }
        let started_at = Instant::now();
        let result = match (&self.source, &last) {
            (Source::File(path), _) => {
                let path = path.clone();
                // The file may be on a network file system.
                let result = spawn_blocking(move || read(&path)).await;
                result.unwrap_or_else(|_| Err("the process is shutting down".into()))
            }
            // Refused logins share a read that began after them, even if it found the same credential.
            (_, Some((last, read_at)))
                if *read_at > requested_at
                    || (refused.as_ref() != Some(last) && read_at.elapsed() < CACHE_TTL) =>
            {
                return Ok(last.clone());
            }
            (Source::Secret(secret), _) => fetch(secret, refused.as_ref()).await,
            (Source::Command(command, variables), _) => run(command, variables).await,
        };
        *failure = result
            .as_ref()
            .err()
            .map(|reason| (Instant::now(), reason.clone()));
        match (result, last) {
            (Ok(result), _) => {
                *self.last.lock() = Some((result.clone(), started_at));
                *self.last_error.lock() = None;
                Ok(result)
            }
            (Err(reason), Some((cached, _))) => {
                if self.last_error.lock().replace(reason.clone()).as_ref() != Some(&reason) {
                    tracing::warn!(why = %reason, "failed to refresh database credentials, using cached ones");
                }
                Ok(cached)
            }
            (Err(reason), None) => Err(reason),
        }
    }
}

/// Reads a secret's current version, or its pending version if the server has refused the current one.
///
/// A rotation changes the database password before it makes the new version current.
async fn fetch(secret: &Secret, refused: Option<&Credential>) -> Result<Credential, String> {
    let version = async |stage| credential(secret.read(stage).await?);
    let current = version("AWSCURRENT").await;
    let current = current.map_err(|reason| format!("origin.password_file: {reason}"))?;
    if refused == Some(&current) {
        return Ok(version("AWSPENDING").await.unwrap_or(current));
    }
    Ok(current)
}

/// Runs a shell command. Its stderr is discarded, because it may quote the command or the password.
async fn run(command: &str, variables: &[(&'static str, String)]) -> Result<Credential, String> {
    let with_context = |reason: String| format!("origin.password_command: {reason}");
    let mut child = Command::new("sh")
        .args(["-c", command])
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| with_context(error.to_string()))?;
    let completion = async {
        let mut text = Vec::new();
        if let Some(output) = child.stdout.take() {
            let read = output.take(MAX_BYTES + 1).read_to_end(&mut text).await;
            if read.map_err(|error| error.to_string())? as u64 > MAX_BYTES {
                return Err(format!("its output exceeds {MAX_BYTES} bytes"));
            }
        }
        let status = child.wait().await.map_err(|error| error.to_string())?;
        if status.success() {
            Ok(text)
        } else {
            Err(format!(
                "{status}; to see its stderr, start the command with `exec 2>>FILE;`"
            ))
        }
    };
    let timed_out = |_| Err(format!("timed out after {COMMAND_TIMEOUT:?}"));
    let text = timeout(COMMAND_TIMEOUT, completion)
        .await
        .unwrap_or_else(timed_out);
    credential(text.map_err(with_context)?).map_err(with_context)
}

fn read(path: &Path) -> Result<Credential, String> {
    let redacted_path = gcache_runtime::config::redact_path(path);
    let with_context = |reason: String| format!("origin.password_file: {redacted_path}: {reason}");
    let text =
        file::read_bytes(path, MAX_BYTES).map_err(|error| with_context(error.to_string()))?;
    credential(text).map_err(with_context)
}

/// Parses a password, or Secrets Manager's JSON. Errors never include the input.
pub(crate) fn credential(mut text: Vec<u8>) -> Result<Credential, String> {
    // Without a byte order mark, a password is bytes in the database's encoding.
    if let [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = text[..] {
        text = file::decode(text)
            .map_err(|error| error.to_string())?
            .into_bytes();
    }
    while text
        .last()
        .is_some_and(|last| matches!(last, b'\n' | b'\r'))
    {
        text.pop();
    }
    if text.is_empty() {
        return Err("the password is empty".into());
    }
    if text.trim_ascii_start().starts_with(b"{") {
        match serde_json::from_slice(&text) {
            Ok(secret) => return json_credential(&secret),
            // A syntax error has a position, but none of the input.
            Err(error) if has_password_field(&text) => {
                return Err(format!("the secret is not valid JSON: {error}"));
            }
            // A password may begin with any character.
            Err(_) => {}
        }
    }
    Ok(Credential {
        user: None,
        password: text,
    })
}

/// Whether malformed JSON has a field named `password`, with any kind of quotes or none.
fn has_password_field(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text).to_lowercase();
    let is_padding = |c: char| c.is_whitespace() || "\"'”’\\".contains(c);
    let mut rests = text.split("password").skip(1);
    text.contains("\"password\"")
        || rests.any(|rest| rest.trim_start_matches(is_padding).starts_with(':'))
}

fn json_credential(secret: &serde_json::Value) -> Result<Credential, String> {
    let password = secret.get("password");
    let password = password.ok_or("the JSON secret has no password field")?;
    let password = password
        .as_str()
        .ok_or("the password field of the JSON secret must be a string in quotes")?;
    Ok(Credential {
        user: secret["username"].as_str().map(str::to_owned),
        password: password.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<(Option<String>, String), String> {
        let parsed = credential(text.as_bytes().to_vec())?;
        let password = String::from_utf8(parsed.password).unwrap();
        Ok((parsed.user, password))
    }

    #[test]
    fn a_secret_is_a_password_or_json_with_the_user() {
        assert_eq!(parse("sesame\n"), Ok((None, "sesame".into())));
        assert_eq!(parse("{sesame"), Ok((None, "{sesame".into())));
        let json = "{\"username\": \"bookworm\", \"password\": \"sesame\", \"port\": 5432}";
        assert_eq!(parse(json), Ok((Some("bookworm".into()), "sesame".into())));
        assert!(
            parse("{\"user\": \"secret\"}")
                .unwrap_err()
                .contains("has no password field")
        );
        assert!(parse("\n").is_err());
    }

    #[test]
    fn malformed_json_is_not_taken_for_a_password() {
        for text in [
            "{\"password\": \"sesame\",}",
            "{\"password\" \"sesame\"}",
            "\n{'password': 'sesame'}",
            "{password: sesame}",
            "{“password”: “sesame”}",
            "{\"password\": \"sesame",
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("not valid JSON"), "{text}: {error}");
            assert!(!error.contains("sesame"), "{error}");
        }
        assert!(
            parse("{\"password\": 1234}")
                .unwrap_err()
                .contains("string")
        );
        for password in ["{my password}", " {x ", "{a:b}"] {
            assert_eq!(parse(password), Ok((None, password.into())));
        }
        let latin1 = credential(b"s\xe9same\r\n".to_vec()).unwrap();
        assert_eq!(latin1.password, b"s\xe9same");
    }

    #[tokio::test]
    async fn concurrent_logins_share_a_failed_read() {
        let dir = tempfile::tempdir().unwrap();
        let runs = dir.path().join("runs");
        let command = format!("echo >> {}; exit 1", runs.display());
        let credentials = Credentials::from_command(command, Vec::new());
        for expected in ["\n", "\n\n"] {
            let logins = (0..5).map(|_| credentials.current(None));
            let results = futures_util::future::join_all(logins).await;
            assert!(results.iter().all(Result::is_err));
            assert_eq!(std::fs::read_to_string(&runs).unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn concurrent_refusals_share_a_read_of_the_same_credential() {
        let dir = tempfile::tempdir().unwrap();
        let runs = dir.path().join("runs");
        let command = format!("echo >> {}; echo sesame", runs.display());
        let credentials = Credentials::from_command(command, Vec::new());
        let refused = credentials.current(None).await.unwrap();
        let logins = (0..10).map(|_| credentials.current(Some(&refused)));
        futures_util::future::join_all(logins).await;
        // The first read, one for the first refusal, and one for those that arrived during it.
        assert_eq!(std::fs::read_to_string(&runs).unwrap().len(), 3);
    }

    #[tokio::test]
    async fn a_command_runs_again_only_when_it_was_denied() {
        let dir = tempfile::tempdir().unwrap();
        let count = dir.path().join("count");
        let command = format!("echo >> {0}; wc -l < {0}", count.display());
        let credentials = Credentials::from_command(command, Vec::new());
        let first = credentials.current(None).await.unwrap();
        let mut passwords = Vec::new();
        // The second rejection of `first` arrives after the refresh, so it causes no further run.
        for refused in [None, Some(&first), Some(&first), None] {
            let current = credentials.current(refused).await.unwrap();
            passwords.push(String::from_utf8(current.password).unwrap());
        }
        assert_eq!(passwords, ["1", "2", "2", "2"]);
        let variables = vec![("PGHOST", "db.example".to_owned())];
        let host = Credentials::from_command("echo $PGHOST".into(), variables);
        assert!(host.current(None).await.unwrap().password == b"db.example");
        let failing = Credentials::from_command("exit 3".into(), Vec::new());
        let reason = failing.current(None).await.err().unwrap();
        assert!(
            reason.contains("origin.password_command") && reason.contains('3'),
            "{reason}"
        );
    }
}
