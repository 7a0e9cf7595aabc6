//! The name, zone and address of a process whose settings leave them to the metadata of its ECS task.

use std::net::Ipv4Addr;

use super::addresses::resolve_bind_host;
use super::failure::Failure;
use super::setup::Configured;
use crate::config::{
    BindHost, ByteSize, CacheMemory, Capacity, Config, DEFAULT_ZONE, Host, MayVote, ProcessId,
    ProcessZone,
};
use crate::identity::{self, IdentityError, Limits, Task, VARIABLE};

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Variable(_) => Self::Usage(error.to_string()),
            IdentityError::Unreachable(_) | IdentityError::Lacks { .. } => {
                Self::Failed(error.to_string())
            }
        }
    }
}

/// Completes the settings with what they leave to the process: its name, zone and address, how its machine is paid for,
/// and for a node whether it may vote. In an ECS task all of it is in the metadata.
///
/// In a task the threads and the memory that are left to the process are those of the task. If the metadata cannot be
/// read for them and the zone alone, the process finds out what the kernel tells, and has no zone.
pub(super) async fn complete(
    mut configured: Configured,
    is_node: bool,
) -> Result<Configured, Failure> {
    let config = &mut configured.config;
    resolve_bind_host(config, &configured.addresses).await?;
    let is_in_task = std::env::var_os(VARIABLE).is_some();
    let needed = needs(config, is_node, is_in_task);
    if is_in_task || needed.is_some() {
        let endpoint = endpoint(needed.unwrap_or("process.workers"))?;
        match identity::task(&endpoint).await {
            Ok(task) => take(config, task, &endpoint, is_node).await?,
            Err(error) if needed.is_some() => return Err(error.into()),
            Err(error) => {
                tracing::warn!(%error, "failed to read the ECS task's zone and resource limits")
            }
        }
    }
    let process = &mut config.process;
    if process.capacity == Capacity::Auto {
        process.capacity = Capacity::OnDemand;
    }
    Ok(configured)
}

/// Leaves nothing of the address to the process: `dev` is for the machine that it runs on, also in a task.
pub(super) fn on_loopback(config: &mut Config) {
    if config.process.host == Host::Auto {
        config.process.host = Host::Literal(Ipv4Addr::LOCALHOST.into());
    }
}

/// Takes from a task what the settings leave to it.
async fn take(
    config: &mut Config,
    task: Task,
    endpoint: &str,
    is_node: bool,
) -> Result<(), Failure> {
    use_limits(config, task.limits);
    let process = &mut config.process;
    if process.id == ProcessId::FromTaskMetadata {
        process.id = ProcessId::Literal(task.name.clone());
    }
    if matches!(process.host, Host::Auto | Host::FromTaskMetadata) {
        let of_task = identity::address(endpoint).await;
        process.host = Host::Literal(match of_task {
            // The task shares the machine's network, or is behind it: only who says so is to be reached.
            Err(error @ IdentityError::Lacks { .. }) if process.host == Host::Auto => {
                tracing::warn!(%error, "no ECS task address found, listening on loopback only");
                Ipv4Addr::LOCALHOST.into()
            }
            of_task => of_task?,
        });
    }
    if let (Capacity::Auto, Some(true)) = (process.capacity, task.is_on_spot()) {
        process.capacity = Capacity::Spot;
    }
    if is_node && config.raft.may_vote == MayVote::FromTaskMetadata {
        config.raft.may_vote = MayVote::Literal(may_vote(&task)?);
    }
    process.zone = zone(&process.zone, task.zone)?;
    tracing::info!(
        task = task.name,
        address = %process.address(),
        zone = process.zone(),
        "task metadata read"
    );
    Ok(())
}

/// The first setting that is left to the metadata.
fn needs(config: &Config, is_node: bool, is_in_task: bool) -> Option<&'static str> {
    let process = &config.process;
    let votes = config.raft.may_vote == MayVote::FromTaskMetadata;
    let is_host_left = match process.host {
        Host::FromTaskMetadata => true,
        Host::Auto => is_in_task,
        Host::Literal(_) => false,
    };
    let left = [
        ("process.id", process.id == ProcessId::FromTaskMetadata),
        ("process.host", is_host_left),
        (
            "process.zone",
            process.zone == ProcessZone::FromTaskMetadata,
        ),
        ("raft.may_vote", is_node && votes),
    ];
    let first = left.into_iter().find(|(_, is_left)| *is_left);
    first.map(|(setting, _)| setting)
}

/// Takes over what the task may use, where the settings leave that to the process. The kernel does not tell a container
/// what its task may use.
fn use_limits(config: &mut Config, limits: Limits) {
    if let (0, Some(cores)) = (config.process.workers, limits.cores) {
        let of_machine = std::thread::available_parallelism().map_or(usize::MAX, usize::from);
        // A part of a core is a thread, too.
        let cores = (1..of_machine).find(|whole| *whole as f64 >= cores);
        config.process.workers = cores.unwrap_or(0);
    }
    if let CacheMemory::Auto { task } = &mut config.node.memory {
        *task = limits.memory_mib.map(ByteSize::mib);
    }
}

/// Whether a node of this task may vote.
fn may_vote(task: &Task) -> Result<bool, Failure> {
    let may_vote = task.is_on_spot().map(|is_on_spot| !is_on_spot);
    may_vote.ok_or_else(|| {
        Failure::Failed(
            "raft.may_vote is \"from-task-metadata\", but the task metadata has no CapacityProviderName: set it to \
             false for Spot tasks and true for others"
                .into(),
        )
    })
}

/// The zone that is `set`, or that of the task.
fn zone(set: &ProcessZone, of_task: Option<String>) -> Result<ProcessZone, Failure> {
    match (set, of_task) {
        (ProcessZone::Literal(given), _) => Ok(ProcessZone::Literal(given.clone())),
        (_, Some(zone)) => Ok(ProcessZone::Literal(zone)),
        (ProcessZone::Unset, None) => {
            tracing::warn!(
                zone = DEFAULT_ZONE,
                "task metadata has no zone, using the default"
            );
            Ok(ProcessZone::Unset)
        }
        (ProcessZone::FromTaskMetadata, None) => Err(Failure::Failed(
            "the task metadata has no AvailabilityZone: pass --zone NAME".into(),
        )),
    }
}

/// The variable of the setting `process.host`, which commands in the same container read, too.
const HOST_VARIABLE: &str = "GCACHE__PROCESS__HOST";

/// The address or name that a process with this `--host` listens on.
pub(super) async fn listening_host(host: BindHost) -> Result<String, Failure> {
    let set = std::env::var(HOST_VARIABLE)
        .ok()
        .filter(|_| host == BindHost::Address(Host::Auto));
    let host = match set {
        None => host,
        Some(text) => BindHost::parse(&text).map_err(|expects| {
            Failure::Usage(format!("{HOST_VARIABLE} is {text:?}; expected {expects}"))
        })?,
    };
    let is_in_task = std::env::var_os(VARIABLE).is_some();
    Ok(match host {
        BindHost::Name(name) => name,
        BindHost::Address(Host::Literal(address)) => address.to_string(),
        BindHost::Address(Host::Auto) if !is_in_task => Ipv4Addr::LOCALHOST.to_string(),
        BindHost::Address(Host::Auto | Host::FromTaskMetadata) => {
            identity::address(&endpoint("--host")?).await?.to_string()
        }
    })
}

/// Returns where the metadata are that `setting` needs.
pub(super) fn endpoint(setting: &str) -> Result<String, Failure> {
    std::env::var(VARIABLE).map_err(|_| {
        Failure::Usage(format!(
            "{setting} is \"from-task-metadata\", but {VARIABLE} is not set: ECS sets it in a task's \
             containers; outside ECS, {}",
            match setting {
                "process.id" => "pass --id NAME, or omit it to use the hostname",
                "process.host" | "--host" => "pass --host IP, or omit it to use 127.0.0.1",
                "process.zone" => "pass --zone NAME, or omit it",
                _ => "set it to true or false",
            }
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, load};

    #[test]
    fn a_process_uses_what_its_task_has_where_nobody_says_otherwise() {
        let limits = Limits {
            cores: Some(0.25),
            memory_mib: Some(512),
        };
        let used = |sets: &[&str]| {
            let layers = Layers {
                sets: sets.iter().map(|&set| set.into()).collect(),
                ..Layers::default()
            };
            let mut config = load(&layers).unwrap().config;
            use_limits(&mut config, limits);
            (config.process.workers, config.node.memory)
        };
        let auto = CacheMemory::Auto {
            task: Some(ByteSize::mib(512)),
        };
        assert_eq!(used(&["node.memory=auto"]), (1, auto));
        let literal = CacheMemory::Literal(ByteSize::mib(256));
        assert_eq!(used(&["process.workers=7"]), (7, literal));
    }
}
