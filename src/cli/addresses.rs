//! Resolves the bind address and the advertised address of a process from its settings.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::failure::Failure;
use gcache_runtime::config::{
    AdvertisedHost, BindHost, Host, RuntimeConfig, Seed, is_loopback_host, is_same_host,
    is_unicast, parse_host_name,
};
use gcache_runtime::net::resolve;

/// The pause between attempts to resolve `--host`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// If `process.host` is a name, sets it to the name's address on this machine.
pub(super) async fn resolve_bind_host(config: &mut RuntimeConfig) -> Result<(), Failure> {
    let BindHost::Name(name) = &config.process.host else {
        return Ok(());
    };
    let address = wait_for_local_address(name, config.process.resolve_timeout).await?;
    if address.is_loopback() && is_machine_name(name, &hostname()) {
        let problem = format!(
            "--host {name} resolves to the loopback address {address} on this machine (see /etc/hosts), which other \
             machines cannot reach: pass --host 0.0.0.0 --advertise-host {name}, or --host {address} to stay on loopback"
        );
        let mut seeds = config.cluster.seeds.iter();
        if seeds.any(|seed| may_be_remote(seed, name)) {
            return Err(Failure::Usage(problem));
        }
        tracing::warn!(%problem, "listening on loopback only");
    }
    tracing::info!(%name, %address, "bind address resolved");
    config.process.host = BindHost::Resolved {
        name: name.clone(),
        address,
    };
    Ok(())
}

/// Waits until `name` resolves to a local address. The DNS record of a new pod or VM can be missing or stale at first.
async fn wait_for_local_address(name: &str, limit: Duration) -> Result<IpAddr, Failure> {
    let deadline = Instant::now() + limit;
    let mut last_error = None;
    while Instant::now() < deadline {
        match timeout_at(deadline, local_address(name)).await {
            Ok(Ok(address)) => return Ok(address),
            Ok(Err(error)) => {
                if last_error.is_none() {
                    tracing::warn!(%name, %error, ?limit, "waiting for --host to resolve to a local address");
                }
                last_error = Some(error);
            }
            Err(_) => break,
        }
        sleep(RETRY_INTERVAL).await;
    }
    let error = last_error.unwrap_or_else(|| "the resolver did not respond".into());
    Err(Failure::Failed(format!(
        "--host {name} did not resolve to an address of this machine within {limit:?} (process.resolve_timeout): \
         {error}; correct the name, or pass --host 0.0.0.0 --advertise-host {name} if others reach this process by it"
    )))
}

/// Resolves `name` to an address that can be bound. Prefers non-loopback addresses, then IPv4.
async fn local_address(name: &str) -> Result<IpAddr, String> {
    let resolved = resolve(name, 0).await.map_err(|error| error.to_string())?;
    let mut addresses: Vec<_> = resolved
        .iter()
        .map(|address| address.ip().to_canonical())
        .collect();
    addresses.sort_by_key(|address| (address.is_loopback(), *address));
    addresses.dedup();
    let is_local = |ip: &IpAddr| is_unicast(*ip) && UdpSocket::bind((*ip, 0)).is_ok();
    addresses.iter().copied().find(is_local).ok_or_else(|| {
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        format!("it resolves to {}", addresses.join(", "))
    })
}

/// Whether `name` is the short or qualified name of the machine, which Debian maps to 127.0.1.1 in /etc/hosts.
fn is_machine_name(name: &str, hostname: &str) -> bool {
    let [short, short_hostname] =
        [name, hostname].map(|host| host.split('.').next().unwrap_or(host));
    !is_loopback_host(name) && short.eq_ignore_ascii_case(short_hostname)
}

fn may_be_remote(seed: &Seed, local_name: &str) -> bool {
    match seed {
        Seed::At(seed) => !is_loopback_host(&seed.host) && !is_same_host(&seed.host, local_name),
        Seed::CloudMap(_) => true,
    }
}

fn hostname() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}

/// Returns the host that peers connect to, or `None` if the process binds a wildcard address and advertises no host.
pub(super) fn advertised_host(config: &RuntimeConfig) -> Result<Option<String>, Failure> {
    let bound = config.process.address();
    let host = match &config.process.advertise_host {
        AdvertisedHost::Unset => {
            return Ok(match &config.process.host {
                BindHost::Name(name) | BindHost::Resolved { name, .. } => Some(name.clone()),
                BindHost::Address(_) => {
                    (!bound.to_canonical().is_unspecified()).then(|| bound.to_string())
                }
            });
        }
        AdvertisedHost::FromHostname => {
            let hostname = hostname();
            parse_host_name(&hostname).ok_or_else(|| {
                Failure::Usage(format!(
                    "process.advertise_host is \"from-hostname\", but {hostname:?} is not a valid host name: pass \
                     --advertise-host NAME"
                ))
            })?
        }
        literal => literal.to_string(),
    };
    // An advertised name is accepted with an explicit loopback address, because the name may resolve to that address.
    let is_unreachable = config.process.host == BindHost::Address(Host::Auto)
        || (bound.is_loopback() && host.parse::<IpAddr>().is_ok());
    if is_unreachable && !is_loopback_host(&host) {
        return Err(Failure::Usage(format!(
            "--advertise-host is {host}, but --host is the loopback address {bound}, which can neither reach other \
             machines nor be reached from them: pass --host 0.0.0.0"
        )));
    }
    Ok(Some(host))
}

/// The value of an `advertise_*_port` setting, or the bound port if that is 0.
pub(super) fn advertised_port(setting: u16, bound: u16) -> u16 {
    if setting == 0 { bound } else { setting }
}
