//! The addresses that members report to their seeds, outside the Raft log. Pure.
//!
//! Voters that have all moved cannot commit their new addresses until they find each other, and they need not be
//! seeds. So a member reports its address to the seeds, which pass it on. A recent report also tells a seed without
//! state that a cluster exists, so that it does not create a second one.

use std::collections::BTreeMap;
use std::fmt;

use crate::topology::model::member::{MAX_MEMBERS, MemberStatus};
use crate::topology::model::rules::{is_host, is_name};
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, Millis, NodeId};

/// With fewer seeds, a cluster can outlive the loss of all their disks, so its members report to them continuously.
pub const SAFE_SEEDS: usize = 3;

/// How long a report proves that its cluster is running.
const RECENT_MS: u64 = 15_000;

/// Enough for a full cluster and its predecessor.
const MAX_CONTACTS: usize = 2 * MAX_MEMBERS;

/// The addresses of one incarnation of a member. It is displayed with spaces between its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The cluster that the member belongs to.
    pub cluster: ClusterId,
    /// The member's ID in that cluster.
    pub node: NodeId,
    /// The run of the process that has these addresses.
    pub incarnation: Incarnation,
    /// The node's name, for messages.
    pub name: String,
    /// The advertised host name or IP address, without a port.
    pub host: String,
    /// The port for requests from other processes.
    pub grpc_port: u16,
    /// The port for consensus traffic.
    pub raft_port: u16,
}

impl Contact {
    /// Parses a displayed contact. Further fields are ignored, so that a later release can add some.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        Some(Self {
            cluster: ClusterId(fields.next()?.parse().ok()?),
            node: NodeId(fields.next()?.parse().ok()?),
            incarnation: Incarnation(fields.next()?.parse().ok()?),
            name: fields.next().filter(|name| is_name(name))?.to_owned(),
            host: fields.next().filter(|host| is_host(host))?.to_owned(),
            grpc_port: fields.next()?.parse().ok()?,
            raft_port: fields.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Contact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, node, incarnation) = (self.cluster.0, self.node.0, self.incarnation.0);
        write!(
            f,
            "{cluster} {node} {incarnation} {} {} ",
            self.name, self.host
        )?;
        write!(f, "{} {}", self.grpc_port, self.raft_port)
    }
}

/// The newest known contact of each member, with the time at which that member last reported to this node.
#[derive(Clone, Debug, Default)]
pub struct Contacts(BTreeMap<(ClusterId, NodeId), (Contact, Option<Millis>)>);

impl Contacts {
    /// Records a contact, unless a later incarnation is known. `reported_at` is `None` if another node has relayed it.
    pub fn record(&mut self, contact: Contact, reported_at: Option<Millis>) {
        let key = (contact.cluster, contact.node);
        let previous = self.0.get(&key);
        if previous.is_some_and(|(known, _)| known.incarnation > contact.incarnation) {
            return;
        }
        let reported_at = reported_at.or_else(|| previous?.1);
        self.0.insert(key, (contact, reported_at));
        if self.0.len() > MAX_CONTACTS
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, at))| *at)
        {
            self.0.remove(&oldest);
        }
    }

    /// The contacts in `cluster` that `state` lacks. A state of another cluster has none of them.
    pub fn newer_than(&self, cluster: ClusterId, state: Option<&State>) -> Vec<Contact> {
        let state = state.filter(|state| state.cluster() == cluster);
        let is_known = |contact: &Contact| {
            state.is_some_and(|state| match state.member(contact.node) {
                Some(member) => member.incarnation >= contact.incarnation,
                None => state.is_tombstone(contact.node),
            })
        };
        let contacts = self.0.values().map(|(contact, _)| contact);
        let newer = contacts.filter(|contact| contact.cluster == cluster && !is_known(contact));
        newer.cloned().collect()
    }

    /// The member that has reported most recently, if that proves that its cluster is running.
    pub fn running_member(&self, now: Millis) -> Option<&Contact> {
        let reported = self
            .0
            .values()
            .filter_map(|(contact, at)| Some((contact, (*at)?)));
        let (contact, at) = reported.max_by_key(|(_, at)| *at)?;
        (now.since(at) < RECENT_MS).then_some(contact)
    }
}

/// What determines whether a member reports to its seeds.
#[derive(Clone, Copy, Debug)]
pub struct Reporter {
    /// The member's own ID.
    pub node: NodeId,
    /// Whether the member knows a current leader.
    pub has_leader: bool,
    /// Whether the member is itself one of the seeds.
    pub is_seed: bool,
    /// The number of seed addresses.
    pub seeds: usize,
}

impl Reporter {
    /// Whether the member reports in this round. Each report costs the seeds a TLS handshake, so a healthy cluster with
    /// enough seeds sends none.
    pub fn is_due(self, state: &State, round: u64) -> bool {
        /// A down member may be a seed that knows only outdated addresses.
        const DOWN_MEMBER_ROUNDS: u64 = 5;
        let speaks_for_cluster =
            state.quorum().is_voter(self.node) || state.members().len() < SAFE_SEEDS;
        let has_few_seeds = !self.is_seed && self.seeds < SAFE_SEEDS;
        let has_down_member = state.members().any(|it| it.status == MemberStatus::Down);
        !self.has_leader
            || speaks_for_cluster
                && (has_few_seeds || has_down_member && round.is_multiple_of(DOWN_MEMBER_ROUNDS))
    }
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
mod tests {
    use super::*;

    fn contact(node: u64, incarnation: u64) -> Contact {
        Contact {
            cluster: ClusterId(u128::MAX),
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            name: "n1".into(),
            host: "fd00::1".into(),
            grpc_port: 8001,
            raft_port: 7000,
        }
    }

    #[test]
    fn only_a_complete_and_valid_contact_parses() {
        let text = contact(4, 2).to_string();
        assert_eq!(Contact::parse(&format!("{text} more")), Some(contact(4, 2)));
        for invalid in [&text[..text.len() - 5], &text.replace("fd00::1", "a/b"), ""] {
            assert_eq!(Contact::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn only_a_recent_direct_report_proves_that_a_cluster_runs() {
        let mut contacts = Contacts::default();
        contacts.record(contact(4, 2), None);
        assert_eq!(contacts.running_member(Millis(0)), None);
        contacts.record(contact(4, 2), Some(Millis(5)));
        contacts.record(contact(4, 2), None);
        contacts.record(contact(4, 1), Some(Millis(9)));
        assert_eq!(
            contacts.running_member(Millis(RECENT_MS)),
            Some(&contact(4, 2))
        );
        assert_eq!(contacts.running_member(Millis(RECENT_MS + 5)), None);
    }

    #[test]
    fn the_number_of_contacts_is_limited() {
        let mut contacts = Contacts::default();
        for node in 0..1000 {
            contacts.record(contact(node, 1), Some(Millis(node)));
        }
        let known = contacts.newer_than(ClusterId(u128::MAX), None);
        assert_eq!(
            (known.len(), known.last()),
            (MAX_CONTACTS, Some(&contact(999, 1)))
        );
    }
}
