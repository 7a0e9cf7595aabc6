//! Cluster name and role checks for RPCs between processes.
//!
//! The client sends its `cluster.name`, and the server compares it with its own. This separates environments that reach
//! each other through a stale address.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use tonic::Extensions;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::security::{Peer, Role, Security};

/// The header with the name of the sender's cluster, in requests and in refusals.
const NAME_HEADER: &str = "gcache-cluster";

/// The default cluster name.
pub const DEFAULT_CLUSTER: &str = "gcache";

/// A connection whose requests name the caller's cluster.
pub type Connection = InterceptedService<Channel, ClusterNameInterceptor>;

/// A cluster name: 1 to 63 characters of `a-z 0-9 . -`, validated by the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName(Arc<str>);

impl ClusterName {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for ClusterName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl Default for ClusterName {
    fn default() -> Self {
        DEFAULT_CLUSTER.into()
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The parameters of a process's outgoing connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The source address.
    pub address: IpAddr,
    /// The process's cluster name.
    pub cluster: ClusterName,
    /// The process's mTLS credentials.
    pub security: Security,
}

impl<T: Into<IpAddr>> From<T> for Caller {
    /// Creates a plaintext caller with the default cluster name.
    fn from(address: T) -> Self {
        Self {
            address: address.into(),
            cluster: ClusterName::default(),
            security: Security::default(),
        }
    }
}

impl Caller {
    /// Wraps `channel` so that requests carry the cluster name.
    #[must_use]
    pub fn over(&self, channel: Channel) -> Connection {
        InterceptedService::new(channel, ClusterNameInterceptor(ascii(&self.cluster)))
    }
}

/// Converts the name to a header value. `None` only for a name that configuration validation rejects.
fn ascii(name: &ClusterName) -> Option<MetadataValue<Ascii>> {
    name.as_str().parse().ok()
}

/// An interceptor that adds the caller's cluster name to each request.
#[derive(Clone, Debug)]
pub struct ClusterNameInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for ClusterNameInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(name) = &self.0 {
            request.metadata_mut().insert(NAME_HEADER, name.clone());
        }
        Ok(request)
    }
}

/// The roles that may call a method. Not enforced on plaintext connections, which are unauthenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedRoles {
    /// Any process of the cluster.
    All,
    /// Nodes.
    Nodes,
    /// Nodes and frontends.
    Servers,
    /// Operators and nodes.
    Operators,
}

impl AllowedRoles {
    fn allows(self, role: Role) -> bool {
        match self {
            Self::All => true,
            Self::Nodes => role == Role::Node,
            Self::Servers => role != Role::Operator,
            Self::Operators => role != Role::Frontend,
        }
    }

    /// Authorizes a request by the peer identity of its connection.
    ///
    /// # Errors
    /// The caller's role is not allowed.
    pub fn check(self, connection: &Extensions) -> Result<(), Status> {
        let peer = connection.get::<Peer>();
        let identity = peer.and_then(|peer| peer.identity.as_deref());
        match identity {
            Some(identity) if !self.allows(identity.role) => {
                Err(Status::permission_denied(format!(
                    "{identity} is not authorized for this request: its role is {}",
                    identity.role.word()
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the caller may act as the process `name`: its certificate matches, or the connection is plaintext.
#[must_use]
pub fn speaks_for(connection: &Extensions, name: &str) -> bool {
    let peer = connection.get::<Peer>();
    let identity = peer.and_then(|peer| peer.identity.as_deref());
    identity.is_none_or(|identity| identity.speaks_for(name))
}

/// Rejects callers from another cluster.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    cluster: ClusterName,
}

impl Gate {
    /// Creates a gate for `cluster`.
    #[must_use]
    pub fn new(cluster: ClusterName) -> Self {
        Self { cluster }
    }

    /// Like [`Self::check`], but always accepts a caller that sends no cluster name.
    ///
    /// # Errors
    /// The caller belongs to another cluster.
    pub fn check_if_named(&self, headers: &MetadataMap) -> Result<(), Status> {
        if headers.contains_key(NAME_HEADER) {
            self.check(headers)
        } else {
            Ok(())
        }
    }

    /// Checks the caller's cluster name and role.
    ///
    /// # Errors
    /// The cluster name does not match, or the role is not allowed.
    pub fn admit<T>(&self, request: &Request<T>, allowed: AllowedRoles) -> Result<(), Status> {
        self.check(request.metadata())?;
        allowed.check(request.extensions())
    }

    /// Checks the headers of a request.
    ///
    /// # Errors
    /// The caller belongs to another cluster, or sent no cluster name.
    pub fn check(&self, headers: &MetadataMap) -> Result<(), Status> {
        let caller_cluster = headers.get(NAME_HEADER);
        let cluster = self.cluster.as_str();
        if caller_cluster.is_some_and(|it| it.as_encoded_bytes() == cluster.as_bytes()) {
            return Ok(());
        }
        let caller_cluster = match caller_cluster.map(|caller_cluster| caller_cluster.to_str()) {
            Some(Ok(caller_cluster)) => format!("the caller belongs to {caller_cluster:?}"),
            Some(Err(_)) => "the caller sent an unreadable cluster name".to_owned(),
            None => {
                "the caller sent no cluster name (if it is an older release, upgrade it)".to_owned()
            }
        };
        let mut status = Status::failed_precondition(format!(
            "this node belongs to cluster {cluster:?}, but {caller_cluster}: cluster.name must be the same on both"
        ));
        if let Some(cluster) = ascii(&self.cluster) {
            status.metadata_mut().insert(NAME_HEADER, cluster);
        }
        Err(status)
    }
}

impl Interceptor for Gate {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.check(request.metadata())?;
        Ok(request)
    }
}

/// Whether a call was rejected because the server has a different cluster name.
#[must_use]
pub fn is_other_name(status: &Status) -> bool {
    status.metadata().contains_key(NAME_HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::Identity;

    /// The request extensions for a caller with this identity, or for a plaintext caller if `None`.
    fn connection(identity: Option<Identity>) -> Extensions {
        let mut connection = Extensions::new();
        connection.insert(Peer {
            address: None,
            identity: identity.map(Arc::new),
        });
        connection
    }

    #[test]
    fn a_caller_is_limited_to_its_role_and_its_own_identity() {
        for (role, expected) in [
            (Role::Node, [true, true, true, true]),
            (Role::Frontend, [true, false, true, false]),
            (Role::Operator, [true, false, false, true]),
        ] {
            let caller = connection(Some(Identity::new("east", role, "a")));
            let all = [
                AllowedRoles::All,
                AllowedRoles::Nodes,
                AllowedRoles::Servers,
                AllowedRoles::Operators,
            ];
            assert_eq!(
                all.map(|allowed| allowed.check(&caller).is_ok()),
                expected,
                "{role:?}"
            );
            assert!(speaks_for(&caller, "a") && !speaks_for(&caller, "b"));
        }
        let plaintext = connection(None);
        assert!(AllowedRoles::Nodes.check(&plaintext).is_ok() && speaks_for(&plaintext, "b"));
    }

    /// The headers of a caller with this cluster name.
    fn headers(name: Option<&str>) -> MetadataMap {
        let request = Request::new(());
        match name {
            None => request.into_parts().0,
            Some(name) => {
                let request = ClusterNameInterceptor(ascii(&name.into()))
                    .call(request)
                    .unwrap();
                request.into_parts().0
            }
        }
    }

    #[test]
    fn another_cluster_name_and_a_missing_one_are_rejected() {
        let gate = Gate::new("east".into());
        for (name, refusal) in [
            (Some("east"), None),
            (
                Some("west"),
                Some("belongs to cluster \"east\", but the caller belongs to \"west\""),
            ),
            (Some("west"), Some("cluster.name must be the same on both")),
            (None, Some("the caller sent no cluster name")),
        ] {
            let result = gate.check(&headers(name));
            match (result, refusal) {
                (Ok(()), None) => {}
                (Err(status), Some(text)) => {
                    assert!(status.message().contains(text), "{status}");
                    assert!(is_other_name(&status), "{status}");
                }
                (result, _) => panic!("{name:?}: {result:?}"),
            }
        }
        assert!(gate.check_if_named(&headers(None)).is_ok());
        assert!(gate.check_if_named(&headers(Some("west"))).is_err());
        assert!(!is_other_name(&Status::unavailable("down")));
    }
}
