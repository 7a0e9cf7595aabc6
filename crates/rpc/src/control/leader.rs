//! Leader discovery: a client contacts any node, and follows its redirect to the leader.
//!
//! Used by the CLI, by frontends that fetch the topology, and by nodes that join or announce a change.

use crate::connect::Target;
use crate::control_proto::Redirect;
use gcache_runtime::net::Caller;

/// An iterator over the nodes to try. The number of attempts is limited, because redirects can form a cycle.
#[derive(Debug)]
pub struct Search {
    targets: Vec<Target>,
    remaining: usize,
    from: Caller,
}

impl Search {
    /// Tries `targets` in reverse order, and any redirects, for at most `max_attempts` attempts. `from` is the caller's
    /// identity.
    #[must_use]
    pub fn new(targets: Vec<Target>, max_attempts: usize, from: Caller) -> Self {
        Self {
            targets,
            remaining: max_attempts,
            from,
        }
    }

    /// Makes the leader in `redirect` the next target. Returns false if the redirect has no leader.
    pub fn follow(&mut self, redirect: &Redirect) -> bool {
        let leader = named_leader(redirect, &self.from);
        let has_leader = leader.is_some();
        self.targets.extend(leader);
        has_leader
    }
}

impl Iterator for Search {
    type Item = Target;

    fn next(&mut self) -> Option<Target> {
        self.remaining = self.remaining.checked_sub(1)?;
        self.targets.pop()
    }
}

/// Returns the target for the leader in `redirect`, with `from` as the caller; `None` if no leader is known.
#[must_use]
pub fn named_leader(redirect: &Redirect, from: &Caller) -> Option<Target> {
    Target::parse(&redirect.leader, from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: std::net::Ipv4Addr = std::net::Ipv4Addr::UNSPECIFIED;

    fn target(host: &str) -> Target {
        Target::new(host, 8001, FROM)
    }

    fn redirect_to(leader: &str) -> Redirect {
        Redirect {
            leader: leader.into(),
        }
    }

    #[test]
    fn a_redirect_to_the_leader_is_followed() {
        let mut search = Search::new(vec![target("a"), target("b")], 4, FROM.into());
        assert_eq!(search.next(), Some(target("b")));
        assert!(search.follow(&redirect_to("c:8001")));
        assert!(!search.follow(&redirect_to("")), "no leader is known");
        assert_eq!(search.next(), Some(target("c")));
        assert_eq!(search.next(), Some(target("a")));
        assert_eq!(search.next(), None);
    }

    #[test]
    fn a_redirect_loop_ends() {
        let mut search = Search::new(vec![target("a")], 3, FROM.into());
        let mut attempts = 0;
        while let Some(node) = search.next() {
            attempts += 1;
            search.follow(&redirect_to(&node.to_string()));
        }
        assert_eq!(attempts, 3);
    }
}
