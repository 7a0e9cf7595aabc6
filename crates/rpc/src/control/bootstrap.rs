//! Carries a node's bootstrap [`Report`] and its admin port in headers of the `Status` response.

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::Response;
use tonic::metadata::MetadataMap;

use super::{RequestFailure, call_control, from_wire};
use crate::connect::Target;
use crate::control_proto::{StatusReply, StatusRequest};
use gcache_core::membership::bootstrap::{Failure, Peer, Report};
use gcache_core::topology::model::rules::is_name;
use gcache_types::ids::ClusterId;

const REPORT_HEADER: &str = "gcache-bootstrap";
const ADMIN_PORT_HEADER: &str = "gcache-admin-port";

/// Adds `report` to the headers of a `Status` response.
pub fn write_report(report: &Report, headers: &mut MetadataMap) {
    if let Ok(value) = report.to_string().parse() {
        headers.insert(REPORT_HEADER, value);
    }
}

/// Adds the admin port to the headers of a `Status` response. Only the port of a member is in the cluster state.
pub fn write_admin_port(port: u16, headers: &mut MetadataMap) {
    headers.insert(ADMIN_PORT_HEADER, port.into());
}

/// Queries the status of the node at `target`, and its admin port. Cancel-safe.
pub async fn status_and_admin_port(
    target: &Target,
    timeout: Duration,
) -> Result<(StatusReply, Option<u16>), RequestFailure> {
    let response = status_response(target, timeout).await?;
    let header = response.metadata().get(ADMIN_PORT_HEADER);
    let port = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Ok((response.into_inner(), port))
}

async fn status_response(
    target: &Target,
    timeout: Duration,
) -> Result<Response<StatusReply>, RequestFailure> {
    let response = call_control(target, timeout, async |mut client| {
        client.status(StatusRequest {}).await.map(Response::new)
    });
    response.await
}

/// Queries the bootstrap state of the node at `target`. Cancel-safe.
pub async fn poll(target: &Target, timeout: Duration) -> Result<Peer, Failure> {
    let response = status_response(target, timeout)
        .await
        .map_err(|error| Failure {
            is_other_name: error.is_other_name,
            error: error.to_string(),
        })?;
    let header = response.metadata().get(REPORT_HEADER);
    let report = header.and_then(|value| Report::parse(value.to_str().ok()?));
    let status = response.into_inner();
    // Validate the name, because it may be persisted as a vote.
    if report.is_some() && !is_name(&status.name) {
        return Err(Failure {
            error: format!("{target}: invalid node name"),
            is_other_name: false,
        });
    }
    Ok(Peer {
        cluster: from_wire(&status.cluster).map(ClusterId),
        joined: joined(&status),
        name: status.name,
        report,
    })
}

/// Counts the members that have stored the cluster's state: a member is up or votes only after it has caught up.
fn joined(status: &StatusReply) -> usize {
    let members = status.members.iter();
    let caught_up = members
        .filter(|member| matches!(&*member.status, "up" | "leaving") || member.role == "voter");
    let names: BTreeSet<_> = caught_up.map(|member| &member.name).collect();
    names.len()
}
