//! Recognizes this node's advertised gRPC address among the seeds, and checks that its advertised name resolves.
//!
//! Startup never waits for the lookup: only peers need to resolve the name, and they may use a different DNS server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use gcache_core::topology::commands::Joiner;
use gcache_runtime::config::{NodeAddress, is_same_host};
use gcache_runtime::net::{jittered, resolve};
use gcache_runtime::shutdown::Shutdown;

/// Maximum intervals between lookups of the advertised name, after and before it first resolves.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A slower lookup is reported as failed.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's advertised gRPC address. Clones share the result of the latest lookup.
#[derive(Clone)]
pub(crate) struct OwnAddress {
    advertised: NodeAddress,
    bind_address: IpAddr,
    resolution: Arc<Mutex<Resolution>>,
}

#[derive(Default)]
struct Resolution {
    /// From the latest lookup that succeeded.
    addresses: Vec<IpAddr>,
    problem: Option<String>,
}

impl OwnAddress {
    /// If `joiner` advertises a hostname, resolves it periodically until shutdown. The node listens on `bind_address`.
    pub(crate) fn start(joiner: &Joiner, bind_address: IpAddr, shutdown: &Shutdown) -> Self {
        let address = Self {
            advertised: NodeAddress {
                host: joiner.host.to_string(),
                port: joiner.grpc_port,
            },
            bind_address,
            resolution: Arc::default(),
        };
        if joiner.host.parse::<IpAddr>().is_err() {
            let (address, stop) = (address.clone(), shutdown.clone());
            shutdown.spawn_critical("advertised name resolver", async move {
                tokio::select! {
                    () = address.refresh() => {}
                    () = stop.begun() => {}
                }
            });
        }
        address
    }

    /// Whether `seed` is the advertised address, as written or as resolved.
    pub(super) fn matches(&self, seed: &NodeAddress) -> bool {
        let is_resolved = |ip: IpAddr| self.resolution.lock().addresses.contains(&ip);
        seed.port == self.advertised.port
            && (is_same_host(&seed.host, &self.advertised.host)
                || seed.host.parse().is_ok_and(is_resolved))
    }

    /// The reason why the advertised name may not reach this node.
    pub(crate) fn problem(&self) -> Option<String> {
        self.resolution.lock().problem.clone()
    }

    async fn refresh(&self) {
        loop {
            let lookup = timeout(LOOKUP_TIMEOUT, resolve(&self.advertised.host, 0)).await;
            self.record(match lookup {
                Ok(Ok(addresses)) => Ok(addresses.iter().map(SocketAddr::ip).collect()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("no response within {LOOKUP_TIMEOUT:?}")),
            });
            let is_resolved = !self.resolution.lock().addresses.is_empty();
            let interval = if is_resolved {
                REFRESH_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            sleep(jittered(interval)).await;
        }
    }

    fn record(&self, lookup: Result<Vec<IpAddr>, String>) {
        let (name, bind_address) = (&self.advertised.host, self.bind_address);
        let listens_on_loopback = bind_address.is_loopback() || bind_address.is_unspecified();
        let problem = match &lookup {
            Err(error) => Some(format!(
                "the advertised name {name} does not resolve on this machine: {error}"
            )),
            Ok(addresses) if !listens_on_loopback && addresses.iter().all(IpAddr::is_loopback) => {
                Some(format!(
                    "the advertised name {name} resolves to loopback on this machine (see /etc/hosts), but the node \
                     listens on {bind_address}, so local frontends and commands may not reach it: pass --host 0.0.0.0"
                ))
            }
            Ok(addresses)
                if bind_address.is_loopback() && !addresses.iter().any(IpAddr::is_loopback) =>
            {
                Some(format!(
                    "the advertised name {name} is not a loopback address, but the node listens on {bind_address}, \
                     which can neither reach other machines nor be reached from them: pass --host 0.0.0.0"
                ))
            }
            Ok(_) => None,
        };
        let mut resolution = self.resolution.lock();
        if let Ok(addresses) = lookup {
            resolution.addresses = addresses;
        }
        if resolution.problem != problem {
            if let Some(problem) = &problem {
                tracing::warn!(%problem, "the advertised address may be unreachable");
            } else {
                tracing::info!(%name, "advertised name resolved");
            }
            resolution.problem = problem;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: &str, port: u16) -> NodeAddress {
        let host = host.to_owned();
        NodeAddress { host, port }
    }

    fn bound_to(bind_address: [u8; 4]) -> OwnAddress {
        OwnAddress {
            advertised: at("cache-1.test", 8001),
            bind_address: bind_address.into(),
            resolution: Arc::default(),
        }
    }

    #[test]
    fn a_seed_matches_by_name_or_by_the_latest_address() {
        let address = bound_to([0; 4]);
        assert!(address.matches(&at("Cache-1.test.", 8001)));
        assert!(!address.matches(&at("cache-1.test", 8002)));
        address.record(Ok(vec![[10, 0, 0, 1].into()]));
        address.record(Err("timed out".into()));
        assert!(address.matches(&at("10.0.0.1", 8001)));
        assert!(address.problem().unwrap().contains("does not resolve"));
        address.record(Ok(vec![[10, 0, 0, 2].into()]));
        assert!(address.matches(&at("10.0.0.2", 8001)) && !address.matches(&at("10.0.0.1", 8001)));
        assert_eq!(address.problem(), None);
    }

    #[test]
    fn loopback_on_only_one_side_is_a_problem() {
        let (loopback, private) = ([127, 0, 1, 1], [10, 0, 0, 1]);
        for (bind_address, resolved, is_problem) in [
            (private, loopback, true),
            (loopback, private, true),
            (loopback, loopback, false),
            ([0; 4], loopback, false),
        ] {
            let address = bound_to(bind_address);
            address.record(Ok(vec![resolved.into()]));
            assert_eq!(address.problem().is_some(), is_problem);
        }
    }
}
