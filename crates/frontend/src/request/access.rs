//! Token authentication and authorization, and the connection limit and counters of each token.

mod source;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use metrics::{Counter, Gauge};

use self::source::Entry;
use super::problem::Problem;
use gcache_runtime::config::{
    Access as AccessMode, FrontendConfig, Scope, TokenConfig, TokenSource,
};
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::join_all;
use gcache_types::token_proof::{TokenDigest, digest};

/// A configured token could not be loaded. This is a configuration error.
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
    /// Whether only root and the user of this process are served without a token.
    checks_users: bool,
    entries: Vec<Entry>,
    /// The connection limit of each entry.
    max_connections: Vec<Option<NonZeroUsize>>,
}

/// Authorization metrics.
struct Counters {
    /// Authorized requests, by token.
    accepted: Vec<Counter>,
    refused: [Counter; Refusal::ALL.len()],
}

/// The permission for a request. The default needed no token.
#[derive(Clone, Copy, Default)]
pub(crate) struct Grant {
    /// The index of the token's entry, if a token is needed.
    entry: Option<usize>,
}

/// Enforces [`Access`] and records its metrics.
pub(crate) struct Guard {
    access: Arc<Access>,
    counters: Counters,
    /// Parallel to the entries.
    clients: Vec<Arc<Client>>,
}

impl Access {
    /// Reads the tokens of a frontend.
    ///
    /// # Errors
    /// A file or a variable cannot be read, or has no valid token.
    pub fn from_config(frontend: &FrontendConfig) -> Result<Self, TokenError> {
        let checks_users = frontend.access == AccessMode::Auto && frontend.tokens.0.is_empty();
        let needs = match frontend.access {
            AccessMode::Open => Vec::new(),
            AccessMode::Auto if checks_users => Vec::new(),
            AccessMode::Delete => vec![Scope::Delete],
            AccessMode::Auto | AccessMode::All => vec![Scope::Read, Scope::Delete],
        };
        let configs = frontend.tokens.0.iter();
        let entries = configs.clone().map(|TokenConfig { token, .. }| {
            Entry::open(token.clone()).map_err(|reason| TokenError {
                name: token.name.clone(),
                reason,
            })
        });
        Ok(Self {
            needs,
            checks_users,
            entries: entries.collect::<Result<_, _>>()?,
            max_connections: configs.map(|config| config.max_connections).collect(),
        })
    }

    #[inline]
    fn needs_token(&self, credential: &Credential, scope: Scope) -> bool {
        self.needs.contains(&scope) || (self.checks_users && !credential.is_own_user())
    }

    fn has_files(&self) -> bool {
        let is_file = |entry: &Entry| matches!(entry.config.source, TokenSource::File(_));
        self.entries.iter().any(is_file)
    }

    /// Returns the index of the entry that allows the request `scope` in `group`, or `None` if no token is needed.
    ///
    /// A token that is in several entries has the permissions of each. The last entry that allows the request is
    /// returned.
    fn check(
        &self,
        credential: &Credential,
        scope: Scope,
        group: &str,
    ) -> Result<Option<usize>, Refusal> {
        if !self.needs_token(credential, scope) {
            return Ok(None);
        }
        let digest = credential.digest()?;
        let mut outcome = Err(Refusal::Unknown);
        // No early exit, so that the time taken does not depend on which entry matches.
        for (index, entry) in self.entries.iter().enumerate() {
            if !entry.contains(digest) {
                continue;
            }
            let (scopes, groups) = (&entry.config.scopes, &entry.config.groups);
            let has_group = groups.is_empty() || groups.iter().any(|name| name == group);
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

    /// Returns the entry that a connection with this token counts for. Of several, it is the one with the lowest limit,
    /// so that no user name avoids it.
    fn connection_entry(&self, credential: &Credential, user: Option<&[u8]>) -> Option<usize> {
        let (named, digest) = (
            self.identify(credential, user).ok()?,
            credential.digest().ok()?,
        );
        let entries = self.entries.iter().zip(&self.max_connections).enumerate();
        let limited = entries.filter_map(|(index, (entry, limit))| {
            Some((limit.filter(|_| entry.contains(digest))?, index))
        });
        Some(limited.min().map_or(named, |(_, index)| index))
    }

    /// Returns the index of the last entry that contains the token. If `user` is given, only the entry with that name qualifies.
    fn identify(&self, credential: &Credential, user: Option<&[u8]>) -> Result<usize, Refusal> {
        let digest = credential.digest()?;
        // No early exit, so that the time taken reveals neither the entry nor whether the user exists.
        let found = self
            .entries
            .iter()
            .enumerate()
            .fold(None, |found, (index, entry)| {
                let is_user = user.is_none_or(|user| user == entry.config.name.as_bytes());
                (entry.contains(digest) & is_user)
                    .then_some(index)
                    .or(found)
            });
        found.ok_or(Refusal::Unknown)
    }
}

impl Guard {
    /// Registers the metrics, and starts reloading token files periodically.
    pub(crate) fn new(access: Access, registry: &Registry, shutdown: &Shutdown) -> Self {
        let accepted = access.entries.iter().map(|entry| {
            let labels = [("token", entry.config.name.as_str())];
            registry.counter("gcache_frontend_token_requests_total", &labels)
        });
        let counters = Counters {
            accepted: accepted.collect(),
            refused: Refusal::ALL.map(|(_, reason)| {
                let labels = [("reason", reason)];
                registry.counter("gcache_frontend_refused_token_requests_total", &labels)
            }),
        };
        let limits = access.entries.iter().zip(&access.max_connections);
        let clients =
            limits.map(|(entry, limit)| Client::new(&entry.config.name, *limit, registry));
        let clients = clients.map(Arc::new).collect();
        let access = Arc::new(access);
        if access.has_files() {
            let (access, requests) = (Arc::clone(&access), shutdown.reloads());
            shutdown.spawn_critical_loop("token reloader", async move {
                let reloads = access
                    .entries
                    .iter()
                    .map(|entry| entry.reload_periodically(requests.clone()));
                join_all(reloads).await;
            });
        }
        Self {
            access,
            counters,
            clients,
        }
    }

    /// Whether a client's user decides if it needs a token.
    pub(crate) fn checks_users(&self) -> bool {
        self.access.checks_users
    }

    /// The credential of a client that has sent no token.
    #[inline]
    pub(crate) fn anonymous(&self, is_own_user: bool) -> Credential {
        match (self.access.checks_users, is_own_user) {
            (false, _) => Credential::Missing,
            (true, false) => Credential::Stranger,
            (true, true) => Credential::OwnUser(None),
        }
    }

    /// Whether this client's requests of this scope need a token.
    #[inline]
    pub(crate) fn needs_token(&self, credential: &Credential, scope: Scope) -> bool {
        self.access.needs_token(credential, scope)
    }

    /// Whether all requests of this scope need a token.
    #[inline]
    pub(crate) fn needs(&self, scope: Scope) -> bool {
        self.access.needs.contains(&scope)
    }

    /// Whether reads need a token, and no entry has one.
    pub(crate) fn refuses_all_reads(&self) -> bool {
        self.needs(Scope::Read) && self.access.entries.iter().all(Entry::is_empty)
    }

    /// The names of the entries whose file has lost its tokens.
    pub(crate) fn empty_entries(&self) -> Vec<&str> {
        let empty = self.access.entries.iter().filter(|entry| entry.is_empty());
        empty.map(|entry| entry.config.name.as_str()).collect()
    }

    /// The names of the entries that have reached their `max_connections`.
    pub(crate) fn full_entries(&self) -> Vec<&str> {
        let entries = self.access.entries.iter().zip(&self.clients);
        let full = entries.filter(|(_, client)| client.is_full());
        full.map(|(entry, _)| entry.config.name.as_str()).collect()
    }

    /// Whether `frontend.tokens` has an entry.
    pub(crate) fn has_tokens(&self) -> bool {
        !self.access.entries.is_empty()
    }

    /// The digests of the current tokens of all entries.
    pub(super) fn digests(&self) -> Vec<TokenDigest> {
        let entries = self.access.entries.iter();
        entries.flat_map(Entry::digests).collect()
    }

    /// Checks a login, and counts a refusal. `user` is the name of an entry that has the token, or `None` for any.
    pub(crate) fn authenticate(
        &self,
        credential: &Credential,
        user: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        let result = self.access.identify(credential, user).map(drop);
        result.inspect_err(|refusal| self.count_refusal(*refusal))
    }

    /// Assigns a connection to the credential's token, unless the token is unknown. `permit` holds the connection's
    /// previous assignment, and is unchanged after an error.
    ///
    /// # Errors
    /// The token has reached its connection limit.
    pub(crate) fn assign_connection(
        &self,
        credential: &Credential,
        user: Option<&[u8]>,
        permit: &mut Option<ConnectionPermit>,
    ) -> Result<(), Problem> {
        if let Some(index) = self.access.connection_entry(credential, user)
            && !permit
                .as_ref()
                .is_some_and(|permit| permit.is_for(&self.clients[index]))
        {
            *permit = Some(self.clients[index].connect()?);
        }
        Ok(())
    }

    /// Counts a miss of the request's token, if it needed one.
    pub(super) fn count_miss(&self, grant: Grant) {
        if let Some(index) = grant.entry {
            self.clients[index].count_misses(1);
        }
    }

    /// Whether the credential may invalidate keys of `group`. Records no metrics.
    pub(crate) fn may_delete(&self, credential: &Credential, group: &str) -> bool {
        self.access.check(credential, Scope::Delete, group).is_ok()
    }

    /// Authorizes reads of `group` without recording metrics.
    pub(crate) fn grant_read(&self, credential: &Credential, group: &str) -> Option<Grant> {
        let entry = self.access.check(credential, Scope::Read, group).ok()?;
        Some(Grant { entry })
    }

    /// Counts an authorized request. Returns the name of its token if it needs one.
    #[inline]
    pub(crate) fn count(&self, grant: Grant) -> Option<&str> {
        let index = grant.entry?;
        self.counters.accepted[index].increment(1);
        self.name(grant)
    }

    /// Authorizes a request, and counts a refusal.
    #[inline]
    pub(super) fn check(
        &self,
        credential: &Credential,
        scope: Scope,
        group: &str,
    ) -> Result<Grant, Refusal> {
        let result = self.access.check(credential, scope, group);
        let entry = result.inspect_err(|refusal| self.count_refusal(*refusal))?;
        Ok(Grant { entry })
    }

    /// The name of the request's token, if it needed one.
    #[inline]
    pub(crate) fn name(&self, grant: Grant) -> Option<&str> {
        Some(&self.access.entries[grant.entry?].config.name)
    }

    pub(super) fn count_refusal(&self, refusal: Refusal) {
        // The discriminants are the indexes in ALL, which a test checks.
        self.counters.refused[refusal as usize].increment(1);
    }
}

/// The users of one entry of `frontend.tokens`, over both protocols.
struct Client {
    name: String,
    max_connections: usize,
    connections: AtomicUsize,
    connections_gauge: Gauge,
    refused_connections: Counter,
    misses: Counter,
}

/// Counts a connection against its token until it is dropped.
pub(crate) struct ConnectionPermit(Arc<Client>);

impl Client {
    fn new(name: &str, max_connections: Option<NonZeroUsize>, registry: &Registry) -> Self {
        let labels = [("token", name)];
        Self {
            name: name.to_owned(),
            max_connections: max_connections.map_or(usize::MAX, NonZeroUsize::get),
            connections: AtomicUsize::new(0),
            connections_gauge: registry.gauge("gcache_frontend_token_connections", &labels),
            refused_connections: registry
                .counter("gcache_frontend_token_refused_connections_total", &labels),
            misses: registry.counter("gcache_frontend_token_misses_total", &labels),
        }
    }

    fn connect(self: &Arc<Self>) -> Result<ConnectionPermit, Problem> {
        let add = |open| (open < self.max_connections).then_some(open + 1);
        if self.connections.try_update(Relaxed, Relaxed, add).is_err() {
            self.refused_connections.increment(1);
            return Err(Problem::too_many_connections(
                &self.name,
                self.max_connections,
            ));
        }
        self.connections_gauge.increment(1.0);
        Ok(ConnectionPermit(Arc::clone(self)))
    }

    fn is_full(&self) -> bool {
        self.connections.load(Relaxed) >= self.max_connections
    }

    fn count_misses(&self, misses: u64) {
        self.misses.increment(misses);
    }
}

impl ConnectionPermit {
    fn is_for(&self, client: &Arc<Client>) -> bool {
        Arc::ptr_eq(&self.0, client)
    }

    /// Counts misses of the connection's token.
    pub(crate) fn count_misses(&self, misses: u64) {
        self.0.count_misses(misses);
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
        self.0.connections_gauge.decrement(1.0);
    }
}

/// The credential that a client presented.
#[derive(Clone, Copy)]
pub(crate) enum Credential {
    Missing,
    /// A credential that is not a token, such as a password in HTTP's Basic scheme.
    WrongScheme,
    /// The SHA-256 digest of a token, which may or may not be known.
    Token(TokenDigest),
    /// No token, from a client that has failed the check of its user.
    Stranger,
    /// A local client of root or the user of this process, with the token that it may have sent for a group.
    OwnUser(Option<TokenDigest>),
}

impl Credential {
    /// Hashes a token.
    pub(crate) fn token(token: &[u8]) -> Self {
        Self::Token(digest(token))
    }

    /// The credential of the same client after it has sent `token`.
    pub(crate) fn with_token(&self, token: &[u8]) -> Self {
        match self {
            Self::OwnUser(_) => Self::OwnUser(Some(digest(token))),
            _ => Self::token(token),
        }
    }

    #[inline]
    pub(crate) fn is_own_user(&self) -> bool {
        matches!(self, Self::OwnUser(_))
    }

    pub(super) fn digest(&self) -> Result<&TokenDigest, Refusal> {
        match self {
            Self::Missing | Self::OwnUser(None) => Err(Refusal::Missing),
            Self::WrongScheme => Err(Refusal::Scheme),
            Self::Stranger => Err(Refusal::User),
            Self::Token(digest) | Self::OwnUser(Some(digest)) => Ok(digest),
        }
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Missing => "Missing",
            Self::WrongScheme => "WrongScheme",
            Self::Token(_) => "Token",
            Self::Stranger => "Stranger",
            Self::OwnUser(_) => "OwnUser",
        })
    }
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The request has no token.
    Missing,
    /// The `Authorization` scheme is not `Bearer`.
    Scheme,
    /// The token is unknown.
    Unknown,
    /// The token lacks the required scope.
    Scope,
    /// The token is restricted to other groups.
    Group,
    /// The request has no token, and is not from root or the user of this process.
    User,
}

impl Refusal {
    const ALL: [(Self, &'static str); 6] = [
        (Self::Missing, "missing"),
        (Self::Scheme, "scheme"),
        (Self::Unknown, "unknown"),
        (Self::Scope, "scope"),
        (Self::Group, "group"),
        (Self::User, "user"),
    ];
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_runtime::config::Token;
    use gcache_types::token_proof::digest as sha256;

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
                .map(|config| Entry::open(config).unwrap())
                .collect(),
            ..Access::default()
        }
    }

    #[test]
    fn a_request_needs_a_token_that_allows_it() {
        let all = access(&[Scope::Read, Scope::Delete]);
        let deletes = access(&[Scope::Delete]);
        let bearer = |token: &str| Credential::token(token.as_bytes());
        for (access, credential, scope, group, outcome) in [
            (&all, bearer(APP), Scope::Read, "a", Ok(Some(0))),
            (&all, bearer(OPS), Scope::Delete, "b", Ok(Some(1))),
            (&all, bearer(APP), Scope::Read, "b", Err(Refusal::Group)),
            (&all, bearer(APP), Scope::Delete, "a", Err(Refusal::Scope)),
            (&all, bearer("ops"), Scope::Read, "a", Err(Refusal::Unknown)),
            (
                &all,
                Credential::WrongScheme,
                Scope::Read,
                "a",
                Err(Refusal::Scheme),
            ),
            (
                &all,
                Credential::Missing,
                Scope::Read,
                "a",
                Err(Refusal::Missing),
            ),
            (&deletes, Credential::Missing, Scope::Read, "a", Ok(None)),
            (
                &deletes,
                Credential::Missing,
                Scope::Delete,
                "a",
                Err(Refusal::Missing),
            ),
        ] {
            assert_eq!(
                access.check(&credential, scope, group),
                outcome,
                "{credential:?} {group}"
            );
        }
        for (index, (refusal, _)) in Refusal::ALL.iter().enumerate() {
            assert_eq!(*refusal as usize, index);
        }
    }

    #[test]
    fn a_login_needs_a_known_token_and_the_name_of_its_entry_or_none() {
        // Logins are checked even if no request needs a token.
        let access = access(&[]);
        for (token, user, outcome) in [
            (APP, None, Ok(0)),
            (OPS, Some("ops"), Ok(1)),
            (APP, Some("ops"), Err(Refusal::Unknown)),
            (APP, Some(""), Err(Refusal::Unknown)),
            ("ops", None, Err(Refusal::Unknown)),
            ("", Some("app"), Err(Refusal::Unknown)),
        ] {
            let credential = Credential::token(token.as_bytes());
            assert_eq!(
                access.identify(&credential, user.map(str::as_bytes)),
                outcome,
                "{token} {user:?}"
            );
        }
        assert_eq!(
            access.identify(&Credential::Missing, None),
            Err(Refusal::Missing)
        );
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
            entries: tokens.map(|config| Entry::open(config).unwrap()).into(),
            ..Access::default()
        };
        let credential = Credential::token(APP.as_bytes());
        for (scope, group, outcome) in [
            (Scope::Read, "a", Ok(Some(0))),
            (Scope::Read, "b", Ok(Some(1))),
            (Scope::Delete, "b", Ok(Some(1))),
            (Scope::Delete, "a", Err(Refusal::Group)),
            (Scope::Read, "d", Err(Refusal::Group)),
        ] {
            assert_eq!(
                access.check(&credential, scope, group),
                outcome,
                "{scope:?} {group}"
            );
        }
    }
}
