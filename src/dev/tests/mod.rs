//! In-process tests of nodes and frontends that need a controlled origin or view. Views are injected, without Raft.

mod clusters;
mod critical;
mod deletes;
mod views;

use tokio::sync::watch;

use super::*;
use gcache_core::topology::model::member::{Member, MemberStatus};
use gcache_core::topology::view::View;
use gcache_core::topology::view::fixed::static_view;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_types::ids::NodeId;

/// How long a frontend may take to reach its nodes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The resources that all roles of a test share.
struct Fixture<'a> {
    config: &'a RuntimeConfig,
    view: watch::Receiver<Arc<View>>,
    origin: Arc<dyn Backend>,
    registry: Registry,
    clock: Clock,
    shutdown: Shutdown,
}

impl Fixture<'_> {
    fn node(&self, member: &Member, listener: TcpListener) {
        let context = gcache_node::NodeContext {
            shares_cores: true,
            initial_members: None,
            place: gcache_node::TopologySource::Fixed {
                me: member.id,
                view: self.view.clone(),
            },
            listener,
            cores: Cores::default(),
            origin: Arc::clone(&self.origin),
            registry: self.registry.labelled("node", &member.name),
            clock: self.clock,
            shutdown: self.shutdown.clone(),
        };
        let _ready = gcache_node::spawn(self.config, context);
    }

    fn frontend(&self, listener: TcpListener) -> Probe {
        let context = gcache_frontend::FrontendContext {
            resp: None,
            dev_manifest: None,
            local_node: None,
            startup: None,
            listener,
            cores: Cores::default(),
            security: Security::default(),
            entrance: gcache_frontend::ClientSecurity::default(),
            views: gcache_frontend::Views::Given(self.view.clone()),
            registry: self.registry.labelled("node", "frontend"),
            clock: self.clock,
            shutdown: self.shutdown.clone(),
        };
        gcache_frontend::spawn(self.config, context).ready
    }
}

fn member(number: u16, host: IpAddr, address: SocketAddr) -> Member {
    Member {
        id: NodeId(number.into()),
        name: name(number).into(),
        host: host.to_string().into(),
        grpc_port: address.port(),
        zone: Zone::new(ZONES[usize::from(number - 1) % ZONES.len()]),
        weight: 1,
        status: MemberStatus::Up,
    }
}

async fn until_ready(ready: &Probe) -> anyhow::Result<()> {
    let wait = async {
        while !ready().is_ready() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, wait).await.is_err() {
        bail!("not ready after {TIMEOUT:?}: {:?}", ready().checks);
    }
    Ok(())
}
