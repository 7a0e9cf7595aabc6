//! Which cluster a process is of, on every connection between processes: the caller names it, and the called
//! compares.
//!
//! The name is that of `cluster.name`. It keeps the processes of two environments apart that reach each other by a
//! stale address. A cluster has no name in its state before it is finalized at version 3; until then it also takes
//! callers that name none, because they may run an older executable.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tonic::Extensions;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::security::{Peer, Role, Security};

/// The header with the name of the sender's cluster, in requests and in refusals.
const NAME_HEADER: &str = "gcache-cluster";

/// The name of a cluster that nobody has given another name.
pub const DEFAULT_CLUSTER: &str = "gcache";

/// A connection whose requests name the caller's cluster.
pub type Connection = InterceptedService<Channel, Naming>;

/// The name of a cluster: 1 to 63 of `a-z 0-9 . -`, as the configuration has checked.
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

/// A process that opens connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The local address that they leave from.
    pub address: IpAddr,
    /// The cluster that the process is of.
    pub cluster: ClusterName,
    /// How it proves that.
    pub security: Security,
}

impl<T: Into<IpAddr>> From<T> for Caller {
    /// A process of the cluster that has the default name, in plain text.
    fn from(address: T) -> Self {
        Self {
            address: address.into(),
            cluster: ClusterName::default(),
            security: Security::default(),
        }
    }
}

impl Caller {
    /// The connection over `channel`.
    #[must_use]
    pub fn over(&self, channel: Channel) -> Connection {
        InterceptedService::new(channel, Naming(ascii(&self.cluster)))
    }
}

/// The name as a header has it. One that no configuration accepts, and no header, is as good as none.
fn ascii(name: &ClusterName) -> Option<MetadataValue<Ascii>> {
    name.as_str().parse().ok()
}

/// Puts the name of the caller's cluster into each request.
#[derive(Clone, Debug)]
pub struct Naming(Option<MetadataValue<Ascii>>);

impl Interceptor for Naming {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(name) = &self.0 {
            request.metadata_mut().insert(NAME_HEADER, name.clone());
        }
        Ok(request)
    }
}

/// Whose requests a method answers, where callers have proved who they are. In plain text anybody may say anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// Any process of the cluster.
    All,
    /// Nodes.
    Nodes,
    /// Nodes and frontends.
    Servers,
    /// Operators and nodes.
    Operators,
}

impl Whom {
    fn admits(self, role: Role) -> bool {
        match self {
            Self::All => true,
            Self::Nodes => role == Role::Node,
            Self::Servers => role != Role::Operator,
            Self::Operators => role != Role::Frontend,
        }
    }

    /// Checks the caller of a request by what its connection knows of it.
    ///
    /// # Errors
    /// It may not ask for this.
    pub fn check(self, connection: &Extensions) -> Result<(), Status> {
        let peer = connection.get::<Peer>();
        let identity = peer.and_then(|peer| peer.identity.as_deref());
        match identity {
            Some(identity) if !self.admits(identity.role) => {
                Err(Status::permission_denied(format!(
                    "{identity} is not authorized for this request: its role is {}",
                    identity.role.word()
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the caller of a request may speak for the process `name`: it has proved to be it, or speaks plain text.
#[must_use]
pub fn speaks_for(connection: &Extensions, name: &str) -> bool {
    let peer = connection.get::<Peer>();
    let identity = peer.and_then(|peer| peer.identity.as_deref());
    identity.is_none_or(|identity| identity.speaks_for(name))
}

/// Refuses callers of another cluster. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    own: ClusterName,
    is_named: Arc<AtomicBool>,
}

impl Gate {
    /// The gate of a process of the cluster `own`. It lets in callers that name no cluster, until
    /// [`set_named`](Self::set_named) says otherwise.
    #[must_use]
    pub fn new(own: ClusterName) -> Self {
        Self {
            own,
            is_named: Arc::default(),
        }
    }

    /// Whether the cluster has a name in its state: from then on a caller must name it.
    pub fn set_named(&self, is_named: bool) {
        self.is_named.store(is_named, Ordering::Relaxed);
    }

    /// The same for a request that anybody may send: a caller that names no cluster is let in.
    ///
    /// # Errors
    /// The caller is of another cluster.
    pub fn check_if_named(&self, headers: &MetadataMap) -> Result<(), Status> {
        match headers.contains_key(NAME_HEADER) {
            true => self.check(headers),
            false => Ok(()),
        }
    }

    /// Lets a request in whose caller is of this cluster and may ask for it.
    ///
    /// # Errors
    /// It is not, or may not.
    pub fn admit<T>(&self, request: &Request<T>, whom: Whom) -> Result<(), Status> {
        self.check(request.metadata())?;
        whom.check(request.extensions())
    }

    /// Checks the headers of a request.
    ///
    /// # Errors
    /// The caller is of another cluster, or names none where it must.
    pub fn check(&self, headers: &MetadataMap) -> Result<(), Status> {
        let theirs = headers.get(NAME_HEADER);
        let own = self.own.as_str();
        match theirs {
            Some(theirs) if theirs.as_encoded_bytes() == own.as_bytes() => return Ok(()),
            None if !self.is_named.load(Ordering::Relaxed) => return Ok(()),
            _ => {}
        }
        let theirs = match theirs.map(|theirs| theirs.to_str()) {
            Some(Ok(theirs)) => format!("the caller belongs to {theirs:?}"),
            Some(Err(_)) => "the caller sent an unreadable cluster name".to_owned(),
            None => "the caller sent no cluster name (older versions send none)".to_owned(),
        };
        let mut refused = Status::failed_precondition(format!(
            "this node belongs to cluster {own:?}, but {theirs}: cluster.name must be the same on both"
        ));
        if let Some(own) = ascii(&self.own) {
            refused.metadata_mut().insert(NAME_HEADER, own);
        }
        Err(refused)
    }
}

impl Interceptor for Gate {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.check(request.metadata())?;
        Ok(request)
    }
}

/// Whether a call was refused because the called is of a cluster of another name.
#[must_use]
pub fn is_other_name(status: &Status) -> bool {
    status.metadata().contains_key(NAME_HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::Identity;

    /// What is known of a caller with this certificate; of one who speaks plain text, without.
    fn connection(identity: Option<Identity>) -> Extensions {
        let mut connection = Extensions::new();
        connection.insert(Peer {
            address: None,
            identity: identity.map(Arc::new),
        });
        connection
    }

    #[test]
    fn a_caller_may_ask_for_what_its_role_may_and_speaks_for_itself() {
        for (role, may) in [
            (Role::Node, [true, true, true, true]),
            (Role::Frontend, [true, false, true, false]),
            (Role::Operator, [true, false, false, true]),
        ] {
            let caller = connection(Some(Identity::new("east", role, "a")));
            let all = [Whom::All, Whom::Nodes, Whom::Servers, Whom::Operators];
            assert_eq!(all.map(|whom| whom.check(&caller).is_ok()), may, "{role:?}");
            assert!(speaks_for(&caller, "a") && !speaks_for(&caller, "b"));
        }
        let unknown = connection(None);
        assert!(Whom::Nodes.check(&unknown).is_ok() && speaks_for(&unknown, "b"));
    }

    /// The headers of a caller whose cluster has this name; of an older executable, without one.
    fn headers(name: Option<&str>) -> MetadataMap {
        let request = Request::new(());
        match name {
            None => request.into_parts().0,
            Some(name) => {
                let named = Naming(ascii(&name.into())).call(request).unwrap();
                named.into_parts().0
            }
        }
    }

    #[test]
    fn a_caller_of_another_cluster_is_refused_and_one_of_none_once_the_cluster_has_a_name() {
        let gate = Gate::new("east".into());
        for (is_named, name, refusal) in [
            (false, Some("east"), None),
            (false, None, None),
            (
                false,
                Some("west"),
                Some("belongs to cluster \"east\", but the caller belongs to \"west\""),
            ),
            (true, Some("east"), None),
            (
                true,
                None,
                Some("sent no cluster name (older versions send none): cluster.name must be"),
            ),
            (
                true,
                Some("west"),
                Some("cluster.name must be the same on both"),
            ),
        ] {
            gate.set_named(is_named);
            let checked = gate.check(&headers(name));
            match (checked, refusal) {
                (Ok(()), None) => {}
                (Err(status), Some(text)) => {
                    assert!(status.message().contains(text), "{status}");
                    assert!(is_other_name(&status), "{status}");
                }
                (checked, _) => panic!("{is_named} {name:?}: {checked:?}"),
            }
        }
        assert!(gate.check_if_named(&headers(None)).is_ok());
        assert!(gate.check_if_named(&headers(Some("west"))).is_err());
        assert!(!is_other_name(&Status::unavailable("down")));
    }
}
