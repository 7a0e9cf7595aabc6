//! `gcache cluster accept-database` and `accept-restore`, and the database identity in `gcache cluster status`.

use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::{Cluster, node_status};
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::commands::{AdoptIdentity, Command, DatabaseCommand, IdentityCommand};
use gcache_core::topology::model::identity::{DatabaseIdentity, Finding};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_runtime::clock::unix_ms;
use gcache_types::ids::Epoch;

/// Returns once every node that holds a lease has stopped using the previous database and reset its groups.
pub(super) async fn accept_database(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let adoption = adoption(&state, name).map_err(Failure::Failed)?;
    if let Some(member) = state.member(adoption.reporter)
        && node_status(&cluster.target_of(member)).await.is_none()
    {
        return Err(Failure::Failed(format!(
            "{name} does not respond, so its report may be outdated: start it first"
        )));
    }
    let database = adoption.identity.clone();
    let command = Command::Identity(IdentityCommand::Adopt(adoption));
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    cluster.settle(epoch).await?;
    if operator.json {
        let groups: Vec<&str> = state.cache_groups().map(|group| &*group.name).collect();
        let database = to_json(&database);
        return print_json(
            &json!({ "epoch": epoch.0, "database": database, "reset_groups": groups }),
        );
    }
    let text = format!(
        "the cluster uses the database {:?} of {name} since epoch {epoch}, and all groups were reset; nodes on \
         another database load nothing until their origin.url leads to this one\n",
        database.name
    );
    write(text.as_bytes(), false)
}

fn adoption(state: &State, name: &str) -> Result<AdoptIdentity, String> {
    let member = state
        .members()
        .find(|member| *member.name == *name && member.replaced_by.is_none());
    let member = member.ok_or_else(|| format!("member {name:?} not found"))?;
    let identity = other_database(state, member).ok_or_else(|| {
        format!(
            "{name} has not reported a different database from the cluster's: restart it with the new origin.url, and \
             wait until gcache cluster status shows the difference"
        )
    })?;
    Ok(AdoptIdentity {
        reporter: member.id,
        round: state.identity().round,
        identity: identity.clone(),
        resets_groups: true,
        at_unix_ms: unix_ms(),
    })
}

/// The database that a member reaches instead of the cluster's. A node that starts there runs, but is marked down.
pub(super) fn other_database<'a>(
    state: &'a State,
    member: &MemberRecord,
) -> Option<&'a DatabaseIdentity> {
    match state.identity().finding(member.id, member.incarnation)? {
        Finding::Other(identity, _) => Some(identity),
        Finding::Abstains => None,
    }
}

/// The system identifier is a string, because it exceeds the integer precision of many JSON parsers.
pub(super) fn to_json(identity: &DatabaseIdentity) -> Value {
    json!({
        "name": &*identity.name,
        "oid": identity.oid,
        "schemas": &*identity.schemas,
        "system_identifier": identity.system_id.to_string(),
        "timeline": identity.server.map(|server| server.timeline),
        "started_at_unix_ms": identity.server.map(|server| server.started_at_unix_us / 1000),
    })
}

/// One line for each member that is on another database, with the remedy.
pub(super) fn disagreements(state: &State) -> String {
    let line = |member: &MemberRecord| {
        let difference =
            other_database(state, member)?.difference(state.identity().adopted.as_ref()?);
        let name = &member.name;
        Some(format!(
            "\n{name} loads nothing, because its origin.url leads to {difference}; correct that, or move the cluster \
             there with gcache cluster accept-database {name}\n"
        ))
    };
    state.members().filter_map(line).collect()
}

/// Returns once every node that holds a lease has cleared its known timelines and reset its groups.
pub(super) async fn accept_restore(operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let command = Command::Database(DatabaseCommand::AcceptRestore);
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    cluster.settle(epoch).await?;
    let groups: Vec<&str> = state.cache_groups().map(|group| &*group.name).collect();
    if operator.json {
        return print_json(&json!({ "epoch": epoch.0, "reset_groups": groups }));
    }
    let text = format!(
        "accepted the restore at epoch {epoch}: nodes use the primary on its current timeline, and all groups \
         were reset\n"
    );
    write(text.as_bytes(), false)
}
