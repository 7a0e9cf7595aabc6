//! What a node serves on its admin port: its readiness, and the cluster's processes for Prometheus HTTP service
//! discovery.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;

use super::control;
use super::maintenance::groups;
use gcache_core::topology::view::View;
use gcache_postgres::Administration;
use gcache_rpc::control_proto::Process;
use gcache_runtime::admin::{Probe, Readiness, Targets};
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::net::ClusterName;
use gcache_runtime::shutdown::Shutdown;

/// Builds the `/targets` handler; `None` without a control plane.
pub(super) fn targets(
    control: Option<&control::Service>,
    config: &RuntimeConfig,
) -> Option<Targets> {
    let control = control?.clone();
    let cluster: ClusterName = config.cluster.name.as_str().into();
    Some(Arc::new(move || {
        let (control, cluster) = (control.clone(), cluster.clone());
        Box::pin(async move { target_list(&cluster, control.processes().await) })
    }))
}

/// Returns one target per admin address, labeled after the first process at it; null if no process is known.
fn target_list(cluster: &ClusterName, processes: Vec<Process>) -> Value {
    if processes.is_empty() {
        return Value::Null;
    }
    let with_port = processes
        .into_iter()
        .filter(|process| process.admin_port != 0);
    let mut by_address = BTreeMap::new();
    for process in with_port {
        let host = if process.host.contains(':') {
            format!("[{}]", process.host)
        } else {
            process.host.clone()
        };
        let address = format!("{host}:{}", process.admin_port);
        by_address.entry(address).or_insert(process);
    }
    let target = |(address, process): (String, Process)| {
        json!({
            "targets": [address],
            "labels": {
                "cluster": cluster.to_string(),
                "node": process.name,
                "role": process.role,
                "zone": process.zone,
            },
        })
    };
    by_address.into_iter().map(target).collect()
}

/// Builds the readiness probe. A node is ready from the time it first becomes `up` until shutdown begins.
pub(super) fn probe(
    origin: Arc<dyn Administration>,
    view: watch::Receiver<Arc<View>>,
    unusable: groups::Unusable,
    control: Option<control::Service>,
    shutdown: Shutdown,
) -> Probe {
    Arc::new(move || {
        let mut readiness = Readiness::default();
        let stopping = shutdown.has_begun();
        readiness.check(
            "process",
            if stopping {
                Err("shutting down".into())
            } else {
                Ok(None)
            },
        );
        match origin.warnings() {
            messages if messages.is_empty() => {
                readiness.check("origin", Ok(Some(origin.describe())))
            }
            messages => readiness.warn("origin", messages.join("; ")),
        }
        for (name, state) in origin.replicas() {
            match state {
                Ok(()) => readiness.check("replica", Ok(Some(name))),
                Err(reason) => readiness.warn("replica", format!("{name} is not in use: {reason}")),
            }
        }
        let mut problems = Vec::new();
        for (group, reason) in unusable.lock().iter() {
            problems.push(format!("{group} cannot be loaded: {reason}"));
        }
        let view = Arc::clone(&view.borrow());
        for group in view.cache_groups() {
            let warnings = origin.group_warnings(group.id).into_iter();
            problems.extend(warnings.map(|warning| format!("{}: {warning}", group.name)));
        }
        if problems.is_empty() {
            readiness.check("groups", Ok(None));
        } else {
            readiness.warn("groups", problems.join("; "));
        }
        if let Some(control) = &control {
            control.report(&mut readiness);
        }
        readiness
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str, host: &str, admin_port: u32) -> Process {
        Process {
            name: name.into(),
            role: "node".into(),
            zone: "a".into(),
            host: host.into(),
            admin_port,
        }
    }

    #[test]
    fn each_address_is_listed_once() {
        let processes = vec![
            process("n1", "10.0.0.2", 2112),
            process("n2", "10.0.0.2", 2112),
            process("n3", "::1", 2112),
            process("n4", "10.0.0.1", 0),
        ];
        let target_list = target_list(&"dev".into(), processes);
        let labels = |node| json!({"cluster": "dev", "node": node, "role": "node", "zone": "a"});
        let expected = json!([
            {"targets": ["10.0.0.2:2112"], "labels": labels("n1")},
            {"targets": ["[::1]:2112"], "labels": labels("n3")},
        ]);
        assert_eq!(target_list, expected);
    }
}
