//! `gcache cluster members`: the member records and tombstones.

use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use gcache_core::topology::model::member::{MemberRecord, Tombstone};
use gcache_core::topology::state::State;

/// Prints all member records from the leader's state.
pub(super) async fn members(operator: &OperatorArgs) -> Result<(), Failure> {
    let state = Cluster::from_args(operator)
        .await?
        .state_at_any_version()
        .await?;
    let members: Vec<_> = state.members().map(|record| row(&state, record)).collect();
    if operator.json {
        let tombstones: Vec<_> = state.tombstones().iter().map(tombstone_row).collect();
        return print_json(&json!({
            "cluster_id": state.cluster().to_string(),
            "epoch": state.epoch().0,
            "members": members,
            "tombstones": tombstones,
        }));
    }
    let columns = [
        "id",
        "name",
        "status",
        "role",
        "zone",
        "weight",
        "host",
        "raft_port",
        "grpc_port",
        "admin_port",
        "incarnation",
        "command_version",
        "replaced_by",
    ];
    write(table(&columns, &members).as_bytes(), false)
}

fn row(state: &State, record: &MemberRecord) -> Value {
    json!({
        "id": record.id.0,
        "name": &*record.name,
        "status": record.status.to_string(),
        "role": state.quorum().role_of(record.id),
        "zone": record.zone.as_str(),
        "weight": record.weight,
        "host": &*record.host,
        "raft_port": record.raft_port,
        "grpc_port": record.grpc_port,
        "admin_port": record.admin_port,
        "incarnation": record.incarnation.0,
        "command_version": record.version,
        "replaced_by": record.replaced_by.map(|id| id.0),
    })
}

fn tombstone_row(tombstone: &Tombstone) -> Value {
    json!({
        "id": tombstone.id.0,
        "name": &*tombstone.name,
        "incarnation": tombstone.incarnation.0,
    })
}
