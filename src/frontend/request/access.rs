//! Tokens: which client may ask for what (RFC 6750).

mod source;

use std::sync::Arc;

use futures_util::future::join_all;
use http::{HeaderMap, header};
use metrics::Counter;

use self::source::{Entry, sha256};
use crate::config::{Access as Needed, Frontend, Scope, TokenSource};
use crate::metrics::Registry;
use crate::shutdown::Shutdown;

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::frontend) enum Refusal {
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

/// The tokens, and which requests need one.
#[derive(Debug, Default)]
pub struct Access {
    needs: Vec<Scope>,
    entries: Vec<Entry>,
}

/// What is counted of tokens.
struct Counts {
    /// Requests that were let in, by token.
    accepted: Vec<Counter>,
    refused: [Counter; Refusal::ALL.len()],
}

/// [`Access`] that is counted.
pub(in crate::frontend) struct Guard {
    access: Arc<Access>,
    counts: Counts,
}

impl Access {
    /// Reads the tokens of a frontend.
    ///
    /// # Errors
    /// A file or a variable cannot be read, or has no valid token.
    pub fn open(frontend: &Frontend) -> Result<Self, TokenError> {
        let needs = match frontend.access {
            Needed::Open => Vec::new(),
            Needed::Auto if frontend.tokens.is_empty() => Vec::new(),
            Needed::Auto | Needed::Delete => vec![Scope::Delete],
            Needed::All => vec![Scope::Read, Scope::Delete],
        };
        let entries = frontend.tokens.iter().map(|token| {
            Entry::open(token.clone()).map_err(|reason| TokenError {
                name: token.name.clone(),
                reason,
            })
        });
        Ok(Self {
            needs,
            entries: entries.collect::<Result<_, _>>()?,
        })
    }

    fn has_files(&self) -> bool {
        let is_file = |entry: &Entry| matches!(entry.config.source, TokenSource::File(_));
        self.entries.iter().any(is_file)
    }

    /// Returns the index of the entry that allows the request `scope` in `group`, or `None` if no token is needed.
    ///
    /// A token in several entries may do what any one of them allows, and the last such entry is returned.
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
        let given = sha256(given);
        let mut outcome = Err(Refusal::Unknown);
        // No early exit, so that the time taken does not depend on which entry matches.
        for (index, entry) in self.entries.iter().enumerate() {
            if !entry.contains(&given) {
                continue;
            }
            let (scopes, groups) = (&entry.config.scopes, &entry.config.groups);
            let has_group = groups.is_empty() || groups.iter().any(|known| known == group);
            if scopes.contains(&scope) {
                outcome = if has_group {
                    Ok(Some(index))
                } else {
                    outcome.or(Err(Refusal::Group))
                };
            } else if outcome == Err(Refusal::Unknown) {
                outcome = Err(Refusal::Scope);
            }
        }
        outcome
    }
}

/// The token in an `Authorization` header.
pub(in crate::frontend) fn bearer(value: &[u8]) -> Option<&[u8]> {
    let at = value.iter().position(|&byte| byte == b' ')?;
    let (scheme, token) = value.split_at(at);
    let token = token.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer") && !token.is_empty()).then_some(token)
}

impl Guard {
    /// Counts, and reads files with tokens again when they change.
    pub(in crate::frontend) fn new(
        access: Access,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> Self {
        let accepted = access.entries.iter().map(|entry| {
            let labels = [("token", entry.config.name.as_str())];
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
                let reloads = access.entries.iter().map(Entry::reload_periodically);
                tokio::select! {
                    _ = join_all(reloads) => {}
                    () = stop.begun() => {}
                }
            });
        }
        Self { access, counts }
    }

    /// Lets a request in, with the name of its token if it needs one.
    pub(in crate::frontend) fn admit(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        group: &str,
    ) -> Result<Option<&str>, Refusal> {
        match self.access.check(headers, scope, group) {
            Ok(None) => Ok(None),
            Ok(Some(place)) => {
                self.counts.accepted[place].increment(1);
                Ok(Some(&self.access.entries[place].config.name))
            }
            Err(refusal) => {
                // The discriminants are the places in ALL, which a test holds.
                self.counts.refused[refusal as usize].increment(1);
                Err(refusal)
            }
        }
    }

    /// Whether the sender of these headers may take back what is cached. It is not counted.
    pub(in crate::frontend) fn may_delete(&self, headers: &HeaderMap, group: &str) -> bool {
        self.access.check(headers, Scope::Delete, group).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::config::Token;

    const APP: &str = "app-0123456789abcdef";
    const OPS: &str = "ops-0123456789abcdef";

    fn token(name: &str, text: &str, scopes: &[Scope], groups: &[&str]) -> Token {
        Token {
            name: name.into(),
            source: TokenSource::Digest(sha256(text.as_bytes())),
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
            entries: tokens
                .into_iter()
                .map(|it| Entry::open(it).unwrap())
                .collect(),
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
    fn a_token_in_several_entries_may_do_what_any_one_of_them_allows() {
        let tokens = [
            token("reader", APP, &[Scope::Read], &["a", "b"]),
            token("writer", APP, &[Scope::Read, Scope::Delete], &["b"]),
            token("other", APP, &[Scope::Read], &["c"]),
        ];
        let access = Access {
            needs: vec![Scope::Read, Scope::Delete],
            entries: tokens.map(|it| Entry::open(it).unwrap()).into(),
        };
        let mut headers = HeaderMap::new();
        let value = HeaderValue::from_str(&format!("Bearer {APP}")).unwrap();
        headers.insert(header::AUTHORIZATION, value);
        for (scope, group, outcome) in [
            (Scope::Read, "a", Ok(Some(0))),
            (Scope::Read, "b", Ok(Some(1))),
            (Scope::Delete, "b", Ok(Some(1))),
            (Scope::Delete, "a", Err(Refusal::Group)),
            (Scope::Read, "d", Err(Refusal::Group)),
        ] {
            assert_eq!(
                access.check(&headers, scope, group),
                outcome,
                "{scope:?} {group}"
            );
        }
    }
}
