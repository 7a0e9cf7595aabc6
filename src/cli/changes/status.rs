//! `gcache changes status`: the WAL reader, its spare, and the lag of each followed group.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{format_timestamp, plain, print_json, table, write};
use gcache_core::changes::Lsn;
use gcache_core::topology::model::changes::{Assignee, GroupProgress, ResetRecord};
use gcache_core::topology::model::member::{MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_rpc::changes::{self, wire};
use gcache_rpc::control::RequestFailure;
use gcache_runtime::task::join_all;
use gcache_types::escape;
use gcache_types::ids::{GroupId, as_millis};

/// How long a node may take to accept the connection, and then to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The width of the column of field names.
const NAME_WIDTH: usize = 10;

/// One member's response.
struct Report<'a> {
    member: &'a MemberRecord,
    status: Result<wire::StatusResponse, RequestFailure>,
}

pub(super) async fn status(operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let observed = cluster.observe().await?;
    let mut summary = summary(&cluster, &observed.state).await;
    summary["may_be_old"] = observed.json();
    if operator.json {
        return print_json(&summary);
    }
    write((observed.warning() + &render(&summary)).as_bytes(), false)
}

/// Queries the members, and returns the JSON output of `changes status`.
pub(in crate::cli) async fn summary(cluster: &Cluster, state: &State) -> Value {
    // Without followed groups, the members have nothing to report.
    let is_used = !state.changes().groups.is_empty();
    let members = state.members();
    let members = members.filter(|member| is_used && member.status != MemberStatus::Down);
    let reports = join_all(members.map(async |member| {
        let target = cluster.target_of(member);
        let status = changes::status(&target, TIMEOUT).await;
        Report { member, status }
    }));
    summarize(state, &reports.await)
}

/// The state and problem to report when the reader's status is unavailable.
struct ReaderUnavailable {
    state: &'static str,
    problem: Option<String>,
}

fn reader_status<'a>(
    state: &State,
    reports: &'a [Report<'_>],
) -> Result<&'a wire::ReaderStatus, ReaderUnavailable> {
    let changes = state.changes();
    let missing = |state, problem| ReaderUnavailable { state, problem };
    if changes.groups.is_empty() {
        return Err(missing("unused", None));
    }
    let reader = changes.reader.map(|reader| reader.node);
    let Some(report) = reports
        .iter()
        .find(|report| Some(report.member.id) == reader)
    else {
        let problem =
            "the leader has not assigned a reader that is up; see `gcache cluster status`";
        return Err(missing("no_reader", Some(problem.into())));
    };
    let response = report.status.as_ref();
    let response = response.map_err(|error| missing("unreachable", Some(error.to_string())))?;
    // A reader that resigns keeps reporting its last status, including the cause, until its next term replaces it.
    let status = response.reader.as_ref();
    status.ok_or_else(|| missing("connecting", None))
}

fn summarize(state: &State, reports: &[Report<'_>]) -> Value {
    use wire::spare_status::State as Spare;
    let changes = state.changes();
    let name = |role: Option<Assignee>| Some(state.member(role?.node)?.name.to_string());
    let result = reader_status(state, reports);
    let (phase, problem) = match &result {
        Ok(status) => (status.phase.as_str(), status.problem.as_deref()),
        Err(missing) => (missing.state, missing.problem.as_deref()),
    };
    let status = result.as_ref().ok().copied();
    let current = status.filter(|status| status.term == changes.term);
    let spare = current.and_then(|status| status.spare.as_ref());
    let spare_state = match spare.map(wire::SpareStatus::state) {
        Some(Spare::Refused) => "refused",
        _ if changes.spare.is_none() => "none",
        Some(Spare::Ready) => "ready",
        Some(Spare::Failed) => "failed",
        Some(Spare::Waiting) | None => "waiting",
    };
    let lsn = |lsn: Option<u64>| lsn.map(|lsn| Lsn(lsn).to_string());
    let blocking = status.into_iter().flat_map(|status| &status.blocking);
    let groups = changes.groups.iter();
    let groups = groups.filter_map(|(id, progress)| group(state, *id, progress, status, reports));
    json!({
        "term": changes.term,
        "reader": name(changes.reader),
        "state": phase,
        "problem": problem,
        "spare": name(changes.spare),
        "spare_ready": spare_state == "ready",
        "spare_state": spare_state,
        "spare_problem": spare.map(|spare| &spare.reason).filter(|reason| !reason.is_empty()),
        "slot": status.and_then(|status| status.slot.as_ref()),
        "received_lsn": lsn(status.and_then(|status| status.received_lsn)),
        "confirmed_lsn": lsn(status.and_then(|status| status.confirmed_lsn)),
        "lag_ms": status.and_then(|status| status.lag_ms),
        "retained_bytes": status.and_then(|status| status.retained_bytes),
        "max_retained_bytes": status.map(|status| status.max_retained_bytes),
        "pending_bytes": status.map(|status| status.pending_bytes),
        "blocking_transactions": blocking.map(transaction).collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
        "nodes": reports.iter().map(node).collect::<Vec<_>>(),
    })
}

fn transaction(transaction: &wire::BlockingTransaction) -> Value {
    json!({
        "pid": transaction.pid,
        "xid": transaction.xid,
        "age_ms": transaction.age_ms,
        "application": transaction.application,
    })
}

fn node(report: &Report<'_>) -> Value {
    let problem = match &report.status {
        Ok(status) => status.connection_error.clone(),
        Err(error) => error.to_string(),
    };
    json!({
        "name": &*report.member.name,
        "connected": problem.is_empty(),
        "problem": Some(&problem).filter(|problem| !problem.is_empty()),
    })
}

fn group(
    state: &State,
    id: GroupId,
    progress: &GroupProgress,
    reader: Option<&wire::ReaderStatus>,
    reports: &[Report<'_>],
) -> Option<Value> {
    use wire::group_status::State as Phase;
    let group = state.cache_groups().find(|group| group.id == id)?;
    let max_staleness_ms = as_millis(group.definition.follow.as_ref()?.max_staleness);
    let status = reader.and_then(|reader| reader.groups.iter().find(|status| status.group == id.0));
    let phase = match status.map(wire::GroupStatus::state) {
        Some(Phase::Following) => "following",
        Some(Phase::Starting) => "starting",
        Some(Phase::Failed) => "failed",
        None => "waiting",
    };
    // The group's lag is the maximum over the responding nodes. It is unknown if any of them has received no barrier.
    let responses = reports
        .iter()
        .filter_map(|report| report.status.as_ref().ok());
    let lags = responses.map(|response| response.groups.iter().find(|lag| lag.group == id.0));
    let lags = lags.collect::<Option<Vec<_>>>().unwrap_or_default();
    let lags_ms: Option<Vec<u64>> = lags.iter().map(|lag| lag.lag_ms).collect();
    let lag_ms = lags_ms.and_then(|lags_ms| lags_ms.into_iter().max());
    let reset = |reset: &ResetRecord| {
        json!({
            "reason": reset.reason.name(),
            "at": format_timestamp(reset.at_unix_ms),
            "kept_entries": reset.kept_entries,
        })
    };
    let refusals = group.derivation.iter().flat_map(|it| it.refusals());
    let refusals = refusals.map(|(name, reason)| json!({ "name": name, "reason": reason }));
    let listed = group
        .statements()
        .into_iter()
        .flat_map(|it| it.texts().keys());
    let waiting = listed.filter(|name| {
        group
            .derivation
            .as_ref()
            .is_some_and(|it| it.is_waiting(name))
    });
    Some(json!({
        "name": &*group.name,
        "state": phase,
        "detail": status.map(|status| &status.detail).filter(|detail| !detail.is_empty()),
        "lag_ms": lag_ms,
        "max_staleness_ms": max_staleness_ms,
        "behind": lags.is_empty() || lags.iter().any(|lag| !lag.is_current),
        "resets": progress.resets.iter().map(reset).collect::<Vec<_>>(),
        "failed_statements": refusals.collect::<Vec<_>>(),
        "waiting_statements": waiting.collect::<Vec<_>>(),
    }))
}

pub(in crate::cli) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn duration(ms: &Value) -> String {
    match ms.as_u64() {
        Some(ms) if ms < 1_000 => format!("{ms}ms"),
        Some(ms) => humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string(),
        None => "-".into(),
    }
}

fn size(bytes: &Value) -> String {
    let size = bytes.as_u64().map(bytesize::ByteSize);
    size.map_or_else(|| "-".into(), |size| size.display().iec().to_string())
}

/// Escapes a message but preserves its line breaks, because it may contain SQL for the operator to run.
fn message(value: &Value, indent: usize) -> String {
    let text = escape::text(value.as_str().unwrap_or_default().trim());
    text.replace('\n', &format!("\n{:indent$}", ""))
}

fn render(summary: &Value) -> String {
    if summary["state"] == "unused" {
        return "No group has `follow`, so no node reads the WAL.\n".into();
    }
    let field_text = |field: &str| plain(&summary[field]);
    let mut fields = vec![
        ("reader", field_text("reader")),
        ("term", field_text("term")),
        ("state", field_text("state")),
    ];
    if !summary["problem"].is_null() {
        fields.push(("problem", message(&summary["problem"], NAME_WIDTH)));
    }
    fields.push(("spare", render_spare(summary)));
    if !summary["slot"].is_null() {
        let (retained, limit) = (&summary["retained_bytes"], &summary["max_retained_bytes"]);
        let retained = format!("{} of WAL, limit {}", size(retained), size(limit));
        fields.extend([
            ("slot", field_text("slot")),
            ("received", field_text("received_lsn")),
            ("confirmed", field_text("confirmed_lsn")),
            ("lag", duration(&summary["lag_ms"])),
            ("retained", retained),
            ("pending", size(&summary["pending_bytes"])),
        ]);
    }
    let mut text = String::new();
    for (name, value) in fields {
        let _infallible = writeln!(text, "{name:<NAME_WIDTH$}{value}");
    }
    text + "\n"
        + &render_groups(summary)
        + &render_problems(summary)
        + &render_uncached_statements(summary)
}

fn render_uncached_statements(summary: &Value) -> String {
    let mut text = String::new();
    for group in items(&summary["groups"]) {
        for failed in items(&group["failed_statements"]) {
            let [group, name, reason] =
                [&group["name"], &failed["name"], &failed["reason"]].map(plain);
            let _infallible = writeln!(text, "\ngroup {group}: statement {name} fails: {reason}");
        }
        let waiting: Vec<_> = items(&group["waiting_statements"])
            .iter()
            .map(plain)
            .collect();
        if !waiting.is_empty() {
            let (group, names) = (plain(&group["name"]), waiting.join(", "));
            let _infallible = writeln!(
                text,
                "\ngroup {group}: uncached until their tables are checked and open writers have ended: {names}"
            );
        }
    }
    text
}

fn render_spare(summary: &Value) -> String {
    let name = plain(&summary["spare"]);
    let problem = message(&summary["spare_problem"], NAME_WIDTH);
    match summary["spare_state"].as_str() {
        Some("ready") => format!("{name}, has a copy of the slot"),
        Some("failed") => format!("{name}, failed to copy the slot: {problem}"),
        Some("refused") => format!(
            "none, so losing the reader leaves a gap; the server refuses slot copies: {problem}"
        ),
        Some("waiting") => format!("{name}, has no copy of the slot yet"),
        _ => "none, so losing the reader leaves a gap".into(),
    }
}

fn render_groups(summary: &Value) -> String {
    let row = |group: &Value| {
        let last_reset = items(&group["resets"]).last().map(|reset| {
            let (at, reason) = (plain(&reset["at"]), plain(&reset["reason"]));
            let is_kept = reset["kept_entries"] == true;
            let kept = if is_kept { ", entries kept" } else { "" };
            format!("{at} {reason}{kept}")
        });
        json!({
            "group": group["name"],
            "state": group["state"],
            "lag": duration(&group["lag_ms"]),
            "max_staleness": duration(&group["max_staleness_ms"]),
            "behind": group["behind"],
            "last_reset": last_reset,
        })
    };
    let rows: Vec<Value> = items(&summary["groups"]).iter().map(row).collect();
    let columns = [
        "group",
        "state",
        "lag",
        "max_staleness",
        "behind",
        "last_reset",
    ];
    table(&columns, &rows)
}

fn render_problems(summary: &Value) -> String {
    let mut text = String::new();
    for (kind, list, field) in [("Group", "groups", "detail"), ("Node", "nodes", "problem")] {
        // Nodes cannot connect to a reader that is not streaming, and the reader's state already shows the cause.
        if list == "nodes" && summary["state"] != "streaming" {
            continue;
        }
        let items = items(&summary[list]).iter();
        for item in items.filter(|item| !item[field].is_null()) {
            let (name, detail) = (plain(&item["name"]), message(&item[field], 2));
            let _infallible = writeln!(text, "\n{kind} {name}: {detail}");
        }
    }
    let mut blocking = items(&summary["blocking_transactions"]).to_vec();
    if !blocking.is_empty() {
        for transaction in &mut blocking {
            transaction["age"] = duration(&transaction["age_ms"]).into();
        }
        text.push_str("\nBlocking transactions:\n");
        let columns = ["pid", "xid", "age", "application"];
        text.push_str(&table(&columns, &blocking));
    }
    text
}
