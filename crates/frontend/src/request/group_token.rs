//! The tokens of statement groups. Such a group accepts no other token, and its token reads no other group.

use subtle::ConstantTimeEq;

use super::{Core, Credential, Grant, Problem, Refusal};
use gcache_core::topology::model::group::CacheGroup;
use gcache_types::ids::Epoch;
use gcache_types::token_proof::{Challenge, Ends};

/// Checks a read of a group that has tokens.
fn check(group: &CacheGroup, credential: &Credential) -> Result<(), Refusal> {
    let digest = credential.digest()?;
    let tokens = group.definition.tokens.iter();
    let is_known = tokens.fold(false, |found, it| {
        found | bool::from(it[..].ct_eq(&digest[..]))
    });
    is_known.then_some(()).ok_or(Refusal::Group)
}

impl Core {
    /// Authorizes a read of a group that has tokens, and counts a refusal.
    pub(super) fn check_group_token(
        &self,
        group: &CacheGroup,
        credential: &Credential,
    ) -> Result<Grant, Refusal> {
        let Err(refusal) = check(group, credential) else {
            return Ok(Grant::default());
        };
        // An unknown token must not learn that the group exists.
        if refusal == Refusal::Group {
            self.authenticate(credential, None)?;
        }
        self.guard.count_refusal(refusal);
        Err(refusal)
    }

    /// Whether any group requires its own token.
    #[inline]
    pub(crate) fn has_group_tokens(&self) -> bool {
        self.router
            .with_view(gcache_core::topology::view::View::has_group_tokens)
    }

    /// Whether a key of the group with this name may have secret arguments. An unknown name may be a misspelling.
    pub(crate) fn may_be_secret(&self, group: &str) -> bool {
        let known = self
            .router
            .with_group(group, |it| it.definition.has_token());
        known.unwrap_or_else(|| {
            self.router
                .with_view(|it| it.has_group_tokens() || it.cache_groups().len() == 0)
        })
    }

    /// The error of a refusal. Until the topology arrives, an unknown token may be a group's, so the client should retry.
    #[cold]
    pub(crate) fn no_access(&self, refusal: Refusal) -> Problem {
        if refusal == Refusal::Unknown && self.router.with_view(|it| it.epoch() == Epoch(0)) {
            Problem::no_topology()
        } else {
            Problem::no_access(refusal)
        }
    }

    /// Responds to a challenge that was made with the token of a group or of `frontend.tokens`, and counts a refusal.
    pub(crate) fn prove(
        &self,
        challenge: Challenge<'_>,
        ends: Option<Ends>,
    ) -> Result<Vec<String>, Problem> {
        let mut keys = self.guard.digests();
        self.router.with_view(|view| {
            for group in view.cache_groups() {
                keys.extend(group.definition.tokens.iter());
            }
        });
        let fields = ends.and_then(|ends| challenge.respond(&keys, ends));
        fields.ok_or_else(|| {
            if self.router.with_view(|it| it.cache_groups().len() == 0) {
                // The token's group may be about to arrive.
                return self.missing_group("");
            }
            self.guard.count_refusal(Refusal::Unknown);
            Problem::no_access(Refusal::Unknown)
        })
    }

    /// Checks a login with the token of a group, or else as [`Guard::authenticate`](super::Guard::authenticate).
    pub(crate) fn authenticate(
        &self,
        credential: &Credential,
        user: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        let is_known =
            |group: &CacheGroup| group.definition.has_token() && check(group, credential).is_ok();
        if user.is_none()
            && self
                .router
                .with_view(|view| view.cache_groups().any(|it| is_known(it)))
        {
            return Ok(());
        }
        self.guard.authenticate(credential, user)
    }
}
