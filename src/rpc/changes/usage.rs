//! The clients of `AddUsage` and `GetUsage`, and their message.

use std::time::Duration;

use super::wire::changes_client::ChangesClient;
use super::wire::{GetUsageRequest, GroupUsage, group_usage};
use crate::ids::GroupId;
use crate::rpc::connect::Target;
use crate::rpc::control::{RequestFailure, call_node};
use crate::statements::usage::{Outcome, Tally, Usage};

const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn to_wire(group: GroupId, usage: Usage) -> GroupUsage {
    let outcome = |(outcome, tally): (Outcome, Tally)| group_usage::Outcome {
        name: outcome.name().to_owned(),
        count: tally.count,
        microseconds: tally.micros,
    };
    let statements = usage
        .into_statements()
        .map(|(sql, outcomes)| group_usage::Statement {
            sql,
            outcomes: outcomes.into_iter().map(outcome).collect(),
        });
    GroupUsage {
        group: group.0,
        statements: statements.collect(),
    }
}

pub(crate) fn from_wire(wire: GroupUsage) -> Usage {
    let mut usage = Usage::default();
    for statement in wire.statements {
        let outcomes = statement.outcomes.iter().filter_map(|it| {
            Some((
                Outcome::named(&it.name)?,
                Tally {
                    count: it.count,
                    micros: it.microseconds,
                },
            ))
        });
        usage.add(statement.sql, outcomes);
    }
    usage
}

/// Calls `AddUsage`.
pub(crate) async fn add(
    target: &Target,
    group: GroupId,
    usage: Usage,
) -> Result<(), RequestFailure> {
    let send = async |connection| {
        ChangesClient::new(connection)
            .add_usage(to_wire(group, usage))
            .await
    };
    call_node(target, TIMEOUT, send).await.map(drop)
}

/// Calls `GetUsage`.
pub(crate) async fn get(
    target: &Target,
    group: GroupId,
    minutes: u64,
) -> Result<Usage, RequestFailure> {
    let request = GetUsageRequest {
        group: group.0,
        minutes,
    };
    let send = async |connection| ChangesClient::new(connection).get_usage(request).await;
    call_node(target, TIMEOUT, send).await.map(from_wire)
}
