//! Tokens: which client may ask for what (RFC 6750).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, header};
use metrics::Counter;
use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;
use tokio::time::sleep;

use crate::config::{Access as Needed, Frontend, Scope, Token, TokenSource};
use crate::metrics::Registry;
use crate::shutdown::Shutdown;

/// Between two looks at files with tokens.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The longest file with tokens.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// A token of fewer characters can be guessed.
const MIN_TOKEN_CHARS: usize = 16;

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// It has no token.
    Missing,
    /// Its `Authorization` is no `Bearer`.
    Scheme,
    /// Its token is none of those that are known.
    Unknown,
    /// Its token does not allow this.
    Scope,
    /// Its token is for other groups.
    Group,
}

impl Refusal {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Missing, "missing"),
        (Self::Scheme, "scheme"),
        (Self::Unknown, "unknown"),
        (Self::Scope, "scope"),
        (Self::Group, "group"),
    ];
}

/// A token cannot be had. The operator's to correct.
#[derive(Debug, thiserror::Error)]
#[error("frontend.tokens: {name}: {reason}")]
pub struct TokenError {
    name: String,
    reason: String,
}

type Digest = [u8; 32];

/// Why there are no tokens where some should be.
#[derive(Debug)]
enum Lack {
    /// There is none, or no such file: whoever had it has it no more.
    None(String),
    /// It is not known.
    Unread(String),
}

/// The tokens, and which requests need one.
#[derive(Debug, Default)]
pub struct Access {
    needs: Vec<Scope>,
    tokens: Vec<Token>,
    /// The digests of each token, in their order.
    known: RwLock<Arc<Vec<Vec<Digest>>>>,
}

/// What is counted of tokens.
struct Counts {
    /// Requests that were let in, by token.
    accepted: Vec<Counter>,
    refused: [Counter; Refusal::ALL.len()],
}

/// [`Access`] that is counted.
pub(super) struct Guard {
    access: Arc<Access>,
    counts: Counts,
}

impl Access {
    /// Reads the tokens of a frontend.
    ///
    /// # Errors
    /// A file or a variable has no token, or one that is too short.
    pub fn open(frontend: &Frontend) -> Result<Self, TokenError> {
        let needs = match frontend.access {
            Needed::Open => Vec::new(),
            Needed::Auto if frontend.tokens.is_empty() => Vec::new(),
            Needed::Auto | Needed::Delete => vec![Scope::Delete],
            Needed::All => vec![Scope::Read, Scope::Delete],
        };
        let tokens = frontend.tokens.clone();
        let known = read(&tokens)?;
        Ok(Self {
            needs,
            tokens,
            known: RwLock::new(Arc::new(known)),
        })
    }

    fn has_files(&self) -> bool {
        let is_file = |token: &Token| matches!(token.source, TokenSource::File(_));
        self.tokens.iter().any(is_file)
    }

    /// Returns whose token the headers have, if it allows `scope` in `group`. None: the request needs none.
    fn check(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        group: &str,
    ) -> Result<Option<usize>, Refusal> {
        if !self.needs.contains(&scope) {
            return Ok(None);
        }
        let given = headers.get(header::AUTHORIZATION).ok_or(Refusal::Missing)?;
        let given = bearer(given.as_bytes()).ok_or(Refusal::Scheme)?;
        let given = digest(&SHA256, given);
        let known = Arc::clone(&self.known.read());
        // All are compared, in a time that says nothing of how many bytes were right.
        let mut found = None;
        for (place, digests) in known.iter().enumerate() {
            for digest in digests {
                if bool::from(digest[..].ct_eq(given.as_ref())) {
                    found = Some(place);
                }
            }
        }
        let place = found.ok_or(Refusal::Unknown)?;
        let token = &self.tokens[place];
        if !token.scopes.contains(&scope) {
            return Err(Refusal::Scope);
        }
        let is_for = token.groups.is_empty() || token.groups.iter().any(|known| known == group);
        is_for.then_some(Some(place)).ok_or(Refusal::Group)
    }
}

/// The token in an `Authorization` header.
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let at = value.iter().position(|&byte| byte == b' ')?;
    let (scheme, token) = value.split_at(at);
    let token = token.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer") && !token.is_empty()).then_some(token)
}

fn read(tokens: &[Token]) -> Result<Vec<Vec<Digest>>, TokenError> {
    let read = tokens.iter().map(|token| {
        digests(&token.source).map_err(|lack| {
            let (Lack::None(reason) | Lack::Unread(reason)) = lack;
            let name = token.name.clone();
            TokenError { name, reason }
        })
    });
    read.collect()
}

fn digests(source: &TokenSource) -> Result<Vec<Digest>, Lack> {
    let text = match source {
        TokenSource::Digest(digest) => return Ok(vec![*digest]),
        TokenSource::Variable(name) => std::env::var(name)
            .map_err(|error| Lack::None(format!("environment variable {name}: {error}")))?,
        TokenSource::File(path) => file(path).map_err(|error| {
            let text = format!("{}: {error}", path.display());
            match error.kind() {
                std::io::ErrorKind::NotFound => Lack::None(text),
                _ => Lack::Unread(text),
            }
        })?,
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let digests = lines.map(|token| match token.len() < MIN_TOKEN_CHARS {
        true => {
            let why = format!("a token must be at least {MIN_TOKEN_CHARS} characters long");
            Err(Lack::Unread(why))
        }
        false => {
            let digest = digest(&SHA256, token.as_bytes());
            Ok(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
        }
    });
    let digests: Vec<Digest> = digests.collect::<Result<_, _>>()?;
    match digests.is_empty() {
        true => Err(Lack::None("no token found".to_owned())),
        false => Ok(digests),
    }
}

/// Reads tokens again. One that is taken away counts no more; where a file cannot be read, `known` ones stay.
fn read_again(tokens: &[Token], known: &[Vec<Digest>]) -> Vec<Vec<Digest>> {
    let both = tokens.iter().zip(known);
    let read = both.map(|(token, known)| match digests(&token.source) {
        Ok(digests) => digests,
        Err(Lack::None(_)) => Vec::new(),
        Err(Lack::Unread(error)) => {
            tracing::error!(
                token = token.name,
                error,
                "failed to reload tokens, keeping the previous ones"
            );
            known.clone()
        }
    });
    read.collect()
}

fn file(path: &Path) -> std::io::Result<String> {
    if std::fs::metadata(path)?.len() > MAX_FILE_BYTES {
        return Err(std::io::ErrorKind::FileTooLarge.into());
    }
    std::fs::read_to_string(path)
}

impl Guard {
    /// Counts, and reads files with tokens again when they change.
    pub(super) fn new(access: Access, registry: &Registry, shutdown: &Shutdown) -> Self {
        let accepted = access.tokens.iter().map(|token| {
            let labels = [("token", token.name.as_str())];
            registry.counter("gcache_frontend_token_requests_total", &labels)
        });
        let counts = Counts {
            accepted: accepted.collect(),
            refused: Refusal::ALL.map(|(_, reason)| {
                let labels = [("reason", reason)];
                registry.counter("gcache_frontend_refused_token_requests_total", &labels)
            }),
        };
        let access = Arc::new(access);
        if access.has_files() {
            let (access, stop) = (Arc::clone(&access), shutdown.clone());
            shutdown.spawn_critical("token reloader", async move {
                tokio::select! {
                    () = look(access) => {}
                    () = stop.begun() => {}
                }
            });
        }
        Self { access, counts }
    }

    /// Lets a request in, with the name of its token if it needs one.
    pub(super) fn admit(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        group: &str,
    ) -> Result<Option<&str>, Refusal> {
        match self.access.check(headers, scope, group) {
            Ok(None) => Ok(None),
            Ok(Some(place)) => {
                self.counts.accepted[place].increment(1);
                Ok(Some(&self.access.tokens[place].name))
            }
            Err(refusal) => {
                // The discriminants are the places in ALL, which a test holds.
                self.counts.refused[refusal as usize].increment(1);
                Err(refusal)
            }
        }
    }

    /// Whether the sender of these headers may take back what is cached. It is not counted.
    pub(super) fn may_delete(&self, headers: &HeaderMap, group: &str) -> bool {
        self.access.check(headers, Scope::Delete, group).is_ok()
    }
}

async fn look(access: Arc<Access>) {
    loop {
        sleep(LOOK_EVERY).await;
        let (tokens, known) = (access.tokens.clone(), Arc::clone(&access.known.read()));
        let before = Arc::clone(&known);
        let read = tokio::task::spawn_blocking(move || read_again(&tokens, &known));
        match read.await {
            Ok(known) if known != *before => {
                tracing::info!("tokens reloaded");
                *access.known.write() = Arc::new(known);
            }
            Ok(_) => {}
            Err(error) => tracing::error!(%error, "token reload task failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const APP: &str = "app-0123456789abcdef";
    const OPS: &str = "ops-0123456789abcdef";

    fn token(name: &str, text: &str, scopes: &[Scope], groups: &[&str]) -> Token {
        let digest = digest(&SHA256, text.as_bytes());
        Token {
            name: name.into(),
            source: TokenSource::Digest(digest.as_ref().try_into().unwrap()),
            scopes: scopes.to_vec(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        }
    }

    fn access(needs: &[Scope]) -> Access {
        let tokens = vec![
            token("app", APP, &[Scope::Read], &["a"]),
            token("ops", OPS, &[Scope::Read, Scope::Delete], &[]),
        ];
        Access {
            needs: needs.to_vec(),
            known: RwLock::new(Arc::new(read(&tokens).unwrap())),
            tokens,
        }
    }

    #[test]
    fn a_request_needs_a_token_that_allows_it() {
        let all = access(&[Scope::Read, Scope::Delete]);
        let deletes = access(&[Scope::Delete]);
        let bearer = |token: &str| Some(format!("Bearer {token}"));
        for (access, given, scope, group, outcome) in [
            (&all, bearer(APP), Scope::Read, "a", Ok(Some(0))),
            (&all, bearer(OPS), Scope::Delete, "b", Ok(Some(1))),
            (
                &all,
                Some(format!("bearer  {OPS} ")),
                Scope::Read,
                "a",
                Ok(Some(1)),
            ),
            (&all, bearer(APP), Scope::Read, "b", Err(Refusal::Group)),
            (&all, bearer(APP), Scope::Delete, "a", Err(Refusal::Scope)),
            (&all, bearer("ops"), Scope::Read, "a", Err(Refusal::Unknown)),
            (
                &all,
                Some(format!("Basic {APP}")),
                Scope::Read,
                "a",
                Err(Refusal::Scheme),
            ),
            (&all, None, Scope::Read, "a", Err(Refusal::Missing)),
            (&deletes, None, Scope::Read, "a", Ok(None)),
            (&deletes, None, Scope::Delete, "a", Err(Refusal::Missing)),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(given) = &given {
                let value = HeaderValue::from_str(given).unwrap();
                headers.insert(header::AUTHORIZATION, value);
            }
            assert_eq!(
                access.check(&headers, scope, group),
                outcome,
                "{given:?} {group}"
            );
        }
        for (place, (refusal, _)) in Refusal::ALL.iter().enumerate() {
            assert_eq!(*refusal as usize, place);
        }
    }

    #[test]
    fn a_file_has_a_token_on_each_line_and_no_short_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let source = TokenSource::File(file.path().to_owned());
        std::fs::write(file.path(), format!("{APP}\n\n{OPS}\n")).unwrap();
        assert_eq!(digests(&source).unwrap().len(), 2);
        for (text, why) in [("", "no token"), ("short", "at least 16")] {
            std::fs::write(file.path(), text).unwrap();
            let Err(Lack::None(error) | Lack::Unread(error)) = digests(&source) else {
                panic!("{text:?} has a token");
            };
            assert!(error.contains(why), "{error}");
        }
        // What is taken away opens nothing; what cannot be read stays.
        let tokens = [Token {
            source,
            ..token("app", APP, &[], &[])
        }];
        let known = [vec![[7; 32]]];
        assert_eq!(read_again(&tokens, &known), known);
        std::fs::write(file.path(), "").unwrap();
        assert_eq!(read_again(&tokens, &known), [Vec::<Digest>::new()]);
        drop(file);
        assert_eq!(read_again(&tokens, &known), [Vec::<Digest>::new()]);
    }
}
