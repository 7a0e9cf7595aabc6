//! Resolves a process's name, zone, address and resource limits from ECS task metadata.

use std::net::Ipv4Addr;

use super::addresses::resolve_bind_host;
use super::failure::Failure;
use super::setup::Configured;
use gcache_runtime::config::{
    BindHost, ByteSize, CacheMemory, Capacity, DEFAULT_ZONE, Host, ProcessId, ProcessZone,
    RuntimeConfig, VoterEligibility,
};
use gcache_runtime::identity::{self, IdentityError, Limits, Task, VARIABLE};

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

/// Resolves the automatic settings: name, zone, address, capacity type and, for a node, voter eligibility. In an ECS
/// task, all of these come from the task metadata. `nodes` is the number of nodes in the process.
///
/// The automatic worker count and memory also use the task's limits. If the metadata is unavailable and is needed only
/// for those and the zone, the process falls back to the kernel's limits and has no zone.
pub(super) async fn resolve_auto_settings(
    mut configured: Configured,
    nodes: u16,
) -> Result<Configured, Failure> {
    let (config, is_node) = (&mut configured.config, nodes > 0);
    let mut task_memory = None;
    resolve_bind_host(config).await?;
    let is_in_task = std::env::var_os(VARIABLE).is_some();
    let required_by = metadata_required_by(config, is_node, is_in_task);
    if is_in_task || required_by.is_some() {
        let endpoint = endpoint(required_by.unwrap_or("process.workers"))?;
        match identity::task(&endpoint).await {
            Ok(task) => {
                task_memory = task.limits.memory_mib.map(ByteSize::mib);
                apply_metadata(config, task, &endpoint, is_node).await?;
            }
            Err(error) if required_by.is_some() => return Err(error.into()),
            Err(error) => {
                tracing::warn!(%error, "failed to read the ECS task's zone and resource limits")
            }
        }
    }
    if is_node {
        let is_default = configured.sources.has_default_memory;
        super::memory::fit(&mut config.node.memory, is_default, task_memory, nodes);
    }
    let process = &mut config.process;
    if process.capacity == Capacity::Auto {
        process.capacity = Capacity::OnDemand;
    }
    Ok(configured)
}

/// Resolves an automatic host to loopback: `gcache dev` is local, even in an ECS task.
pub(super) fn bind_to_loopback(config: &mut RuntimeConfig) {
    if config.process.host == BindHost::Address(Host::Auto) {
        config.process.host = BindHost::Address(Host::Literal(Ipv4Addr::LOCALHOST.into()));
    }
}

/// Fills in the automatic settings from the task's metadata.
async fn apply_metadata(
    config: &mut RuntimeConfig,
    task: Task,
    endpoint: &str,
    is_node: bool,
) -> Result<(), Failure> {
    apply_limits(config, task.limits);
    let process = &mut config.process;
    if process.id == ProcessId::FromTaskMetadata {
        process.id = ProcessId::Literal(task.name.clone());
    }
    if matches!(
        process.host,
        BindHost::Address(Host::Auto | Host::FromTaskMetadata)
    ) {
        let result = identity::address(endpoint).await;
        let address = match result {
            // With host or bridge networking, listening beyond loopback requires an explicit `--host`.
            Err(error @ IdentityError::Lacks { .. })
                if process.host == BindHost::Address(Host::Auto) =>
            {
                tracing::warn!(%error, "no ECS task address found, listening on loopback only");
                Ipv4Addr::LOCALHOST.into()
            }
            result => result?,
        };
        process.host = BindHost::Address(Host::Literal(address));
    }
    if let (Capacity::Auto, Some(true)) = (process.capacity, task.is_on_spot()) {
        process.capacity = Capacity::Spot;
    }
    if is_node && config.raft.may_vote == VoterEligibility::FromTaskMetadata {
        config.raft.may_vote = VoterEligibility::Literal(may_vote(&task)?);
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

/// Returns the first setting that requires task metadata.
fn metadata_required_by(
    config: &RuntimeConfig,
    is_node: bool,
    is_in_task: bool,
) -> Option<&'static str> {
    let process = &config.process;
    let vote_needs_metadata = config.raft.may_vote == VoterEligibility::FromTaskMetadata;
    let host_needs_metadata = match process.host {
        BindHost::Address(Host::FromTaskMetadata) => true,
        BindHost::Address(Host::Auto) => is_in_task,
        _ => false,
    };
    let settings = [
        ("process.id", process.id == ProcessId::FromTaskMetadata),
        ("process.host", host_needs_metadata),
        (
            "process.zone",
            process.zone == ProcessZone::FromTaskMetadata,
        ),
        ("raft.may_vote", is_node && vote_needs_metadata),
    ];
    let first = settings.into_iter().find(|(_, is_required)| *is_required);
    first.map(|(setting, _)| setting)
}

/// Applies the task's CPU and memory limits to automatic settings. The kernel does not expose task-level limits to a
/// container.
fn apply_limits(config: &mut RuntimeConfig, limits: Limits) {
    if let (0, Some(cores)) = (config.process.workers, limits.cores) {
        let machine_cores = std::thread::available_parallelism().map_or(usize::MAX, usize::from);
        // A fractional core is rounded up to one thread.
        let cores = (1..machine_cores).find(|count| *count as f64 >= cores);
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

/// Returns the configured zone, or else the task's.
fn zone(configured: &ProcessZone, task_zone: Option<String>) -> Result<ProcessZone, Failure> {
    match (configured, task_zone) {
        (ProcessZone::Literal(name), _) => Ok(ProcessZone::Literal(name.clone())),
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

/// The environment variable for `process.host`, which commands in the same container also read.
const HOST_VARIABLE: &str = "GCACHE__PROCESS__HOST";

/// The address or name that a process with this `--host` listens on.
pub(super) async fn listening_host(host: BindHost) -> Result<String, Failure> {
    let variable = std::env::var(HOST_VARIABLE)
        .ok()
        .filter(|_| host == BindHost::Address(Host::Auto));
    let host = match variable {
        None => host,
        Some(text) => BindHost::parse(&text).map_err(|expected| {
            Failure::Usage(format!("{HOST_VARIABLE} is {text:?}; expected {expected}"))
        })?,
    };
    let is_in_task = std::env::var_os(VARIABLE).is_some();
    Ok(match host {
        BindHost::Name(name) | BindHost::Resolved { name, .. } => name,
        BindHost::Address(Host::Literal(address)) => address.to_string(),
        BindHost::Address(Host::Auto) if !is_in_task => Ipv4Addr::LOCALHOST.to_string(),
        BindHost::Address(Host::Auto | Host::FromTaskMetadata) => {
            identity::address(&endpoint("--host")?).await?.to_string()
        }
    })
}

/// Returns the task metadata endpoint. The error names the `setting` that requires it.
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
    use gcache_runtime::config::{Layers, load_layers};

    #[test]
    fn a_process_defaults_to_its_task_metadata() {
        let limits = Limits {
            cores: Some(0.25),
            memory_mib: Some(512),
        };
        let resolve = |sets: &[&str]| {
            let layers = Layers {
                sets: sets.iter().map(|&set| set.into()).collect(),
                ..Layers::default()
            };
            let mut config = load_layers(&layers).unwrap().config;
            apply_limits(&mut config, limits);
            (config.process.workers, config.node.memory)
        };
        let auto = CacheMemory::Auto {
            task: Some(ByteSize::mib(512)),
        };
        assert_eq!(resolve(&["node.memory=auto"]), (1, auto));
        let literal = CacheMemory::Literal(ByteSize::mib(256));
        assert_eq!(resolve(&["process.workers=7"]), (7, literal));
    }
}
