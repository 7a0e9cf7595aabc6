//! A problem that `gcache doctor` reports, and the remedy for each check. Pure.

use std::fmt;

use serde::Serialize;

use gcache_types::escape;

/// The remedies by check. Most checks are those of `/readyz?verbose`.
pub(super) const REMEDIES: &[(&str, &str)] = &[
    (
        "access",
        "run `gcache setup` again, or remove the tables from the group's learn; then reload or apply the groups file",
    ),
    (
        "address",
        "set process.advertise_host and the advertised ports to an address at which the other hosts reach this node",
    ),
    (
        "admin",
        "start the process, or let this machine reach its admin port (process.admin_host, firewall)",
    ),
    (
        "audit",
        "this is only a warning: apply the fix that the cause names, or accept it with `--ignore audit`",
    ),
    (
        "bootstrap",
        "list three members in cluster.seeds and set cluster.bootstrap_expect = 3 on every node, then restart them one at a time",
    ),
    (
        "certificate",
        "install a valid frontend.tls_certificate and frontend.tls_key; the frontend reloads them",
    ),
    (
        "changes",
        "run `gcache changes status`; check that the node can reach the reader's gRPC port",
    ),
    (
        "cluster",
        "start the nodes, or correct --seeds, --cluster-name or --tls-bundle",
    ),
    (
        "config",
        "correct the configuration file and restart the process, or undo the change and send SIGHUP",
    ),
    (
        "connections",
        "find the client with `gcache top`; fix its leak, or raise the limit",
    ),
    (
        "database",
        "correct origin.url and restart this node, or correct its password or CA file, which it rereads; to move the cluster to this database, use `gcache cluster accept-database`",
    ),
    (
        "follow",
        "apply the fix that the cause names; `gcache changes status` has the details, and `gcache changes sql` prints the setup",
    ),
    (
        "frontends",
        "start the missing frontends, and check that their cluster.seeds name this cluster",
    ),
    (
        "groups",
        "correct the table, the grant or the group, and check it with `gcache group plan FILE`",
    ),
    (
        "groups-file",
        "correct the groups file and send SIGHUP (`systemctl reload gcache`); a database error is retried automatically",
    ),
    (
        "hits",
        "this is only a warning: `gcache group report NAME` and `gcache proxy report` give each cause its remedy; if none applies, stop caching, because the database still decodes its WAL for gcache",
    ),
    (
        "lease",
        "restore this node's connection to the leader's gRPC port",
    ),
    (
        "member",
        "start the node, with an empty data directory if that is lost; to retire it, run `gcache cluster remove NAME`, \
         which needs three other voters",
    ),
    (
        "memory",
        "lower node.memory, or raise the memory limit of the process",
    ),
    (
        "nodes",
        "start the nodes, or let this frontend reach their gRPC ports",
    ),
    (
        "on-behind",
        "this is only a warning: run `gcache group apply FILE` without `on_behind` in the file, or accept old values with `--ignore on-behind`",
    ),
    (
        "open-ports",
        "this is only a warning: set tls.bundle (`gcache certs new`), and finish any migration to it; on a single machine, set node.peer_authentication = \"always\" instead",
    ),
    (
        "origin",
        "check that the database is running, and that this node's origin.url, password and CA file are correct",
    ),
    (
        "pipelines",
        "raise node.max_connections, or lower process.workers on the frontends",
    ),
    (
        "postgresql",
        "this is only a warning: update PostgreSQL, or accept the extra invalidations with `--ignore postgresql`",
    ),
    ("process", "wait until the process has restarted"),
    (
        "quorum",
        "start the missing voters and let them reach each other's Raft ports; if most are permanently lost, use `gcache cluster recover`",
    ),
    (
        "raft",
        "apply the fix that the cause names, and check that all nodes reach each other's Raft and gRPC ports",
    ),
    (
        "rebalancing",
        "wait, as with `gcache doctor --wait`; if the ring is paused, run `gcache ring resume`; give a drained node more CPU or replace it, with `--ignore rebalancing` until then",
    ),
    (
        "replica",
        "restore the replica, or remove it from origin.replicas",
    ),
    ("ring", "wait until the node has restarted"),
    (
        "seeds",
        "correct cluster.seeds, or the DNS records that it names",
    ),
    (
        "split",
        "compare the clusters with `gcache cluster status`; stop the nodes of the wrong one, wipe their data directories and start them again",
    ),
    (
        "tls",
        "install the current bundle or certificate, which the process reloads; `gcache certs rotate` replaces a CA",
    ),
    ("tokens", "restore the token file; the frontend reloads it"),
    (
        "topology",
        "check that this frontend's cluster.seeds, cluster.name and TLS bundle are those of the cluster",
    ),
    (
        "unmatched",
        "this is only a warning: the application's SQL has changed; `gcache group report NAME` lists the statements, each with its remedy",
    ),
    (
        "unwritable",
        "run the repair as the table's owner, or run `gcache setup` or the script of `gcache changes sql` again; stopping gcache does not help",
    ),
    (
        "versions",
        "upgrade the remaining processes, and then run `gcache cluster finalize`",
    ),
    (
        "voters",
        "wait for the leader to promote members; at least three must be up",
    ),
    (
        "wal",
        "this is only a warning: apply the fix that the cause names, or accept the cost with `--ignore wal`",
    ),
];

/// The remedy for a check that only a newer release has.
const DEFAULT_REMEDY: &str = "see the log of the process";

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Problem {
    pub(super) check: String,
    /// The names of the affected processes; empty for the cluster as a whole.
    pub(super) processes: Vec<String>,
    pub(super) cause: String,
    remedy: &'static str,
}

impl Problem {
    pub(super) fn of_cluster(check: &str, cause: impl Into<String>) -> Self {
        let remedy = REMEDIES.iter().find(|(name, _)| *name == check);
        Self {
            check: check.to_owned(),
            processes: Vec::new(),
            cause: cause.into(),
            remedy: remedy.map_or(DEFAULT_REMEDY, |(_, remedy)| remedy),
        }
    }

    /// Whether the cluster is healthy despite it.
    pub(super) fn is_warning(&self) -> bool {
        matches!(
            self.check.as_str(),
            "audit" | "hits" | "on-behind" | "open-ports" | "postgresql" | "unmatched" | "wal"
        )
    }

    pub(super) fn new(process: &str, check: &str, cause: impl Into<String>) -> Self {
        Self {
            processes: vec![process.to_owned()],
            ..Self::of_cluster(check, cause)
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = if self.processes.is_empty() {
            "cluster".to_owned()
        } else {
            self.processes.join(", ")
        };
        // A cause can contain SQL for the operator to run, so it keeps its line breaks.
        let cause = escape::text(self.cause.trim()).replace('\n', "\n          ");
        writeln!(
            f,
            "{}",
            escape::line(&format!("{subject} [{}]", self.check))
        )?;
        writeln!(f, "  cause:  {cause}\n  remedy: {}", self.remedy)
    }
}

/// Reports a problem that several processes have only once.
pub(super) fn merge(problems: Vec<Problem>) -> Vec<Problem> {
    let mut merged: Vec<Problem> = Vec::new();
    for problem in problems {
        let is_same = |it: &&mut Problem| it.check == problem.check && it.cause == problem.cause;
        match merged.iter_mut().find(is_same) {
            Some(first) => first.processes.extend(problem.processes),
            None => merged.push(problem),
        }
    }
    merged
        .iter_mut()
        .for_each(|problem| problem.processes.sort());
    merged
}
