//! The clients of `AddUsage`, `GetUsage` and `GetStatementCost`, and their messages.

use std::time::Duration;

use super::wire::changes_client::ChangesClient;
use super::wire::{GetUsageRequest, GroupUsage, StatementCostRequest, group_usage};
use crate::connect::Target;
use crate::control::{RequestFailure, call_node};
use gcache_sql::usage::bypasses::Bypass;
use gcache_sql::usage::{Outcome, Tally, Usage};
use gcache_types::ids::GroupId;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Encodes a group's usage as its protobuf message.
pub fn to_wire(group: GroupId, usage: Usage) -> GroupUsage {
    let outcome = |(outcome, tally): (Outcome, Tally)| group_usage::Outcome {
        name: outcome.name().to_owned(),
        count: tally.count,
        microseconds: tally.micros,
    };
    let bypasses = usage.bypasses.to_vec().into_iter();
    let bypasses = bypasses.map(|it| group_usage::Bypass {
        name: it.name,
        arguments: it.arguments,
        count: it.count,
    });
    let statements = usage
        .into_statements()
        .map(|(sql, outcomes)| group_usage::Statement {
            sql,
            outcomes: outcomes.into_iter().map(outcome).collect(),
        });
    GroupUsage {
        group: group.0,
        statements: statements.collect(),
        bypasses: bypasses.collect(),
        ..GroupUsage::default()
    }
}

/// Decodes the usage that [`to_wire`] encodes.
pub fn from_wire(wire: GroupUsage) -> Usage {
    let mut usage = Usage::default();
    let bypasses = wire.bypasses.into_iter().map(|it| Bypass {
        name: it.name,
        arguments: it.arguments,
        count: it.count,
    });
    usage.bypasses.add(bypasses);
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
pub async fn add(target: &Target, group: GroupId, usage: Usage) -> Result<(), RequestFailure> {
    let send = async |connection| {
        ChangesClient::new(connection)
            .add_usage(to_wire(group, usage))
            .await
    };
    call_node(target, TIMEOUT, send).await.map(drop)
}

/// Calls `GetUsage`.
pub async fn get(
    target: &Target,
    group: GroupId,
    minutes: u64,
) -> Result<GroupUsage, RequestFailure> {
    let request = GetUsageRequest {
        group: group.0,
        minutes,
    };
    let send = async |connection| ChangesClient::new(connection).get_usage(request).await;
    call_node(target, TIMEOUT, send).await
}

/// Calls `GetStatementCost`.
pub async fn statement_cost(
    target: &Target,
    group: GroupId,
    statement: String,
) -> Result<Option<Duration>, RequestFailure> {
    let group = group.0;
    let request = StatementCostRequest { group, statement };
    let send = async |connection| {
        ChangesClient::new(connection)
            .get_statement_cost(request)
            .await
    };
    let response = call_node(target, TIMEOUT, send).await?;
    Ok(response.microseconds.map(Duration::from_micros))
}
