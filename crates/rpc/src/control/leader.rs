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
    failed: Vec<Target>,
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
            failed: Vec::new(),
            remaining: max_attempts,
            from,
        }
    }

    /// Makes the leader in `redirect` the next target. Returns false if the redirect has no leader.
    pub fn follow(&mut self, redirect: &Redirect) -> bool {
        let leader = named_leader(redirect, &self.from);
        let has_leader = leader.is_some();
        self.targets
            .extend(leader.filter(|leader| !self.failed.contains(leader)));
        has_leader
    }

    /// Skips `target` from now on. Until an election ends, every node redirects to the failed leader, and each attempt
    /// can cost a timeout.
    pub fn record_failure(&mut self, target: Target) {
        self.targets.retain(|other| *other != target);
        self.failed.push(target);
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
    fn a_failed_node_is_not_tried_again() {
        let mut search = Search::new(["dead", "a", "b"].map(target).into(), 9, FROM.into());
        let mut tried = Vec::new();
        while let Some(node) = search.next() {
            tried.push(node.host.clone());
            if node.host == "dead" {
                search.record_failure(node);
            } else {
                search.follow(&redirect_to("dead:8001"));
            }
        }
        assert_eq!(tried, ["b", "dead", "a"]);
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
