//! The bootstrap node of a recovered cluster: a former member or a new node. Performs no I/O.

use std::net::IpAddr;

use gcache_core::topology::commands::{COMMAND_VERSION, Joiner, SharedSettings};
use gcache_core::topology::model::member::Zone;
use gcache_core::topology::state::State;
use gcache_types::ids::Incarnation;

/// The zone of a new node that specifies none.
const DEFAULT_ZONE: &str = "default";

/// Fallback ports and weight if there is no member to copy. The node announces the real values at startup.
const RAFT_PORT: u16 = 7000;
const GRPC_PORT: u16 = 8001;
const WEIGHT: u32 = 1;

/// The node that bootstraps a recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapNode {
    /// The node's name.
    pub name: String,
    /// The node's address, if known before it starts.
    pub address: Option<IpAddr>,
    /// The node's zone, if known before it starts.
    pub zone: Option<String>,
}

impl From<&str> for BootstrapNode {
    fn from(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            address: None,
            zone: None,
        }
    }
}

impl BootstrapNode {
    /// Builds the first member's record, which the node updates at startup. Defaults come from the former member of the
    /// same name. A new node copies another member's ports and weight, and uses its name as its host.
    pub(super) fn joiner(&self, state: &State) -> Joiner {
        let mut named = state.members().filter(|member| *member.name == *self.name);
        let former_member = named.find(|member| member.replaced_by.is_none());
        let template = former_member.or_else(|| state.members().next());
        let (host, zone) = match former_member {
            Some(former_member) => (former_member.host.clone(), former_member.zone.clone()),
            None => (self.name.as_str().into(), Zone::new(DEFAULT_ZONE)),
        };
        Joiner {
            name: self.name.as_str().into(),
            host: self
                .address
                .map_or(host, |address| address.to_string().into()),
            raft_port: template.map_or(RAFT_PORT, |template| template.raft_port),
            grpc_port: template.map_or(GRPC_PORT, |template| template.grpc_port),
            admin_port: template.map_or(0, |template| template.admin_port),
            zone: self.zone.as_deref().map_or(zone, Zone::new),
            weight: template.map_or(WEIGHT, |template| template.weight),
            incarnation: Incarnation(0),
            version: COMMAND_VERSION,
            settings: SharedSettings::ours(),
            nonce: 0,
            leaves_on_term: false,
            cluster_name: state.cluster_name().cloned(),
            votes_last: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::topology::fixtures::cluster;

    #[test]
    fn a_new_node_takes_defaults_from_a_member_and_uses_its_given_address_and_zone() {
        let state = cluster(2);
        let member = state.members().next().unwrap();
        let existing = BootstrapNode::from(&*member.name).joiner(&state);
        assert_eq!(
            (&existing.host, &existing.zone),
            (&member.host, &member.zone)
        );
        let new = BootstrapNode::from("n9").joiner(&state);
        assert_eq!((&*new.host, &new.zone), ("n9", &Zone::new(DEFAULT_ZONE)));
        assert_eq!(new.weight, member.weight);
        let customized = BootstrapNode {
            address: Some([10, 0, 0, 7].into()),
            zone: Some("b".to_owned()),
            ..BootstrapNode::from("n9")
        };
        let customized = customized.joiner(&state);
        assert_eq!(
            (&*customized.host, customized.zone.as_str()),
            ("10.0.0.7", "b")
        );
    }
}
