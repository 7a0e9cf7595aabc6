//! A gRPC connection to a node, as a frontend makes it.

use std::net::Ipv4Addr;

use gcache_runtime::net::{Caller, Connection};
use tonic::transport::Channel;

use crate::testkit::processes::Processes;

/// Connects to this node.
pub(crate) async fn connect(cluster: &Processes, node: usize) -> Connection {
    let url = format!("http://{}", cluster.grpc(node));
    let endpoint = Channel::from_shared(url).expect("an address is a URL");
    let channel = endpoint.connect().await.expect("the node listens");
    Caller::from(Ipv4Addr::LOCALHOST).over(channel)
}
