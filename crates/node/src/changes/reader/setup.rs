//! Opens the reader's stream, from the slot copy that the node made as the spare, or else from a new slot.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::connection::{CHECK_TIMEOUT, Connections, Database, observed, timed_out};
use super::error::ReaderError;
use super::progress::publish_blocking;
use super::retention::{CHECK_INTERVAL, Retention};
use super::statements::StatementGroup;
use crate::changes::context::{Assignment, Context};
use crate::changes::spare::HeldCopy;
use crate::changes::status::{GroupStatus, Phase};
use gcache_core::changes::Lsn;
use gcache_core::changes::takeover::{continues, is_usable};
use gcache_core::topology::model::changes::Started;
use gcache_core::topology::model::databases::Databases;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::changes::{ChangeSource, Horizon, ProbeConnection, ReplicationStream, Slot};
use gcache_postgres::follow::{self, FollowError, ResolvedGroup};
use gcache_rpc::changes::Session;
use gcache_runtime::task::boxed;
use gcache_types::ids::GroupId;

/// How long a takeover retries groups whose tables are locked before it restarts them. The retries delay all groups.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
const RESOLVE_PAUSE: Duration = Duration::from_millis(200);

/// How many statements are tried to show that their group is set up.
const SAMPLED_STATEMENTS: usize = 8;

/// A running stream that has not been announced to other nodes yet.
pub(super) struct OpenedStream {
    pub(super) stream: ReplicationStream,
    pub(super) session: Session,
    /// The slot's confirmed position.
    pub(super) position: Lsn,
    pub(super) database: Database,
    /// The cluster's database timelines before the connections were opened.
    pub(super) known_databases: Databases,
    /// The groups that continue without a reset. The extractor has their rules.
    pub(super) continued: Vec<ContinuedGroup>,
}

/// A group that the slot copy covers without a gap.
pub(super) struct ContinuedGroup {
    pub(super) group: GroupId,
    pub(super) started: Started,
    pub(super) resolved: ResolvedGroup,
    pub(super) statements: Option<StatementGroup>,
}

/// Makes one attempt to open the stream. Keeps `copy` if a retry can still use it.
pub(super) async fn open(
    context: &Context,
    assignment: &Assignment,
    copy: &mut Option<HeldCopy>,
    slot_timeout: Duration,
) -> Result<OpenedStream, ReaderError> {
    let source = context.source.as_ref();
    let source = source.map_err(|reason| ReaderError::NoSource(reason.clone()))?;
    let state = context.proposer.state();
    let known_databases = state.map(|state| state.databases().clone());
    let connections = Connections {
        probes: source.probe_connection().await?,
        queries: source.probe_connection().await?,
    };
    let mut continued = Vec::new();
    if let Some(slot_copy) = copy.as_mut() {
        let retention = Retention::new(slot_copy.slot.name(), context.max_retained_bytes);
        let result = tokio::select! {
            groups = continued_groups(context, &connections, &retention, slot_copy) => groups,
            Err(error) = retention.watch(&connections.probes) => Err(error),
        };
        if matches!(result, Err(ReaderError::Retention { .. })) {
            *copy = None;
        }
        continued = result?;
    }
    let (slot, stream, horizon) = match copy.take().filter(|_| !continued.is_empty()) {
        Some(slot_copy) => {
            let horizon = Horizon::read(&connections.probes, slot_copy.slot.name()).await?;
            (slot_copy.slot, slot_copy.origin.stream, horizon)
        }
        None => {
            let name = assignment.new_slot_name();
            let horizon = Horizon::read(&connections.probes, &name).await?;
            let slot = create_slot(context, source, &connections, &name, slot_timeout).await?;
            (slot, assignment.term, horizon)
        }
    };
    let session = Session {
        term: assignment.term,
        stream,
        slot: slot.name().to_owned(),
    };
    let max_retained = context.max_retained_bytes;
    let database = Database::new(source, &session.slot, max_retained, horizon, connections);
    let database = boxed(database).await?;
    let health = database.health().await?;
    context.publish_max_retained(health.limit);
    health.retained()?;
    let position = slot.position();
    let mut stream = slot.start(&context.publication).await?;
    for group in &continued {
        let admitted = group.statements.as_ref().map(StatementGroup::rules);
        (stream.extractor()).set_group(
            group.group,
            admitted.as_ref().unwrap_or(&group.resolved.rules),
        );
    }
    tracing::info!(
        slot = session.slot,
        %position,
        continued_groups = continued.len(),
        "started the change stream"
    );
    Ok(OpenedStream {
        stream,
        session,
        position,
        database,
        known_databases: known_databases.unwrap_or_default(),
        continued,
    })
}

/// Returns the groups that can resume from `copy`. If there are none, the copy is useless.
async fn continued_groups(
    context: &Context,
    connections: &Connections,
    retention: &Retention,
    copy: &mut HeldCopy,
) -> Result<Vec<ContinuedGroup>, ReaderError> {
    let (name, origin) = (copy.slot.name().to_owned(), copy.origin);
    let probes = &connections.probes;
    if let Err(error) = retention.check(probes).await?.retained() {
        tracing::warn!(%error, "discarding this node's copy of the replication slot");
        return Ok(Vec::new());
    }
    let (view, probe) = (context.view(), probes.probe().await?);
    let groups = view.changes().groups.values();
    if !is_usable(origin, groups.filter_map(|progress| progress.started)) {
        tracing::warn!(
            "discarding this node's copy of the replication slot, which predates a group's start"
        );
        return Ok(Vec::new());
    }
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let mut continued = Vec::new();
    for (&id, progress) in &view.changes().groups {
        let (Some(group), Some(started)) = (view.cache_group(id), progress.started) else {
            continue;
        };
        let resolved = boxed(resolve_started(
            context,
            &connections.queries,
            group,
            deadline,
        ));
        let Ok((resolved, statements)) = resolved.await else {
            continue;
        };
        if resolved.problem.is_none()
            && continues(
                &started,
                origin,
                &observed(probes.history(), &resolved, &probe),
            )
        {
            continued.push(ContinuedGroup {
                group: id,
                started,
                resolved,
                statements,
            });
        }
    }
    // On an outdated sender, a group that has to start would end the stream again.
    let horizon = Horizon::read(probes, &name).await?;
    if continued.len() < view.changes().groups.len()
        && horizon.is_outdated(probes, &context.publication).await?
    {
        continued.clear();
    }
    // A lost connection must not be mistaken for groups that cannot continue.
    connections.queries.probe().await?;
    Ok(continued)
}

async fn create_slot(
    context: &Context,
    source: &ChangeSource,
    connections: &Connections,
    name: &str,
    limit: Duration,
) -> Result<Slot, ReaderError> {
    if connections
        .probes
        .health(name)
        .await?
        .is_synchronous_standby
    {
        return Err(ReaderError::SynchronousStandby);
    }
    // A refused connection is the more basic error, but an idle one would not outlast a slow check.
    let checked = check_any_group(context, &connections.queries).await;
    let connection = source.replication_connection().await?;
    checked?;
    let hub = &context.hub;
    hub.update_status(|status| status.phase = Phase::CreatingSlot);
    tokio::select! {
        slot = connection.create_slot(name, limit) => Ok(slot?),
        Err(error) = watch_creation(context, &connections.probes, name) => Err(error),
    }
}

/// Fails unless at least one group can be followed, at least in part. A slot is useless otherwise, and PostgreSQL 15 cannot decode WAL
/// from before the publication existed.
async fn check_any_group(
    context: &Context,
    connection: &ProbeConnection,
) -> Result<(), ReaderError> {
    let view = context.view();
    let mut first_error = None;
    context.hub.update_status(|status| {
        status.groups.retain(|id, _| view.following(*id).is_some());
    });
    for id in view.changes().groups.keys() {
        let Some(group) = view.cache_group(*id) else {
            continue;
        };
        let Err(error) = boxed(check_group(context, connection, group)).await else {
            context.hub.update_status(|status| status.groups.clear());
            return Ok(());
        };
        let reason = error.to_string();
        first_error.get_or_insert_with(|| format!("group {}: {reason}", group.name));
        context.hub.update_status(|status| {
            status.groups.insert(*id, GroupStatus::Failed { reason });
        });
    }
    let reason = first_error.unwrap_or_else(|| "no group has follow".to_owned());
    Err(ReaderError::NoGroup(reason))
}

/// Fails unless some part of the group can be followed.
async fn check_group(
    context: &Context,
    connection: &ProbeConnection,
    group: &CacheGroup,
) -> Result<(), FollowError> {
    let (client, publication, now) = (connection.client(), &*context.publication, Instant::now());
    // The start analyzes all statements, and does not wait for a locked table.
    if let Some(listed) = group.definition.statements() {
        let end = listed.texts().keys().nth(SAMPLED_STATEMENTS);
        let sample = listed.only(|name| end.is_none_or(|end| name < end.as_str()));
        let resolved = retry(connection, now, || {
            follow::resolve_statements(client, &group.name, &sample, publication)
        })
        .await;
        // It needs only the publication.
        if listed.learning().is_some() {
            return resolved.map(drop);
        }
        if resolved.is_ok_and(|it| {
            it.statements.values().filter(|it| it.is_err()).count() < sample.texts().len()
        }) {
            return Ok(());
        }
    }
    retry(connection, now, || {
        follow::resolve(client, &group.definition, publication)
    })
    .await
    .map(drop)
}

/// Resolves a group in the form in which it was started.
async fn resolve_started(
    context: &Context,
    connection: &ProbeConnection,
    group: &CacheGroup,
    deadline: Instant,
) -> Result<(ResolvedGroup, Option<StatementGroup>), FollowError> {
    let (client, publication) = (connection.client(), &*context.publication);
    let published = group.derivation.as_ref();
    // The group's starter notices if the settings have changed.
    let comparison = published.and_then(|it| it.comparison.clone());
    let has_admissions = published.is_some_and(|it| it.admissions.is_some());
    let Some(listed) = group.statements().filter(|_| has_admissions) else {
        let resolved = retry(connection, deadline, || {
            follow::resolve(client, &group.definition, publication)
        })
        .await?;
        return Ok((resolved.with_comparison(comparison), None));
    };
    let resolved = retry(connection, deadline, || {
        follow::resolve_statements(client, &group.name, listed, publication)
    })
    .await?;
    let base = resolved.base.with_comparison(comparison);
    let statements =
        StatementGroup::new(group, &base, resolved.statements, true, context.clock.now());
    Ok((base, statements))
}

/// Retries the transient failures of a check on `connection` until `deadline`.
async fn retry<T, F: Future<Output = Result<T, FollowError>> + Send>(
    connection: &ProbeConnection,
    deadline: Instant,
    check: impl Fn() -> F,
) -> Result<T, FollowError> {
    loop {
        let result = timeout(CHECK_TIMEOUT, boxed(check())).await;
        match result.unwrap_or_else(|_| Err(timed_out(CHECK_TIMEOUT))) {
            Err(FollowError::Transient(_))
                if Instant::now() < deadline && !connection.is_closed() => {}
            result => return result,
        }
        sleep(RESOLVE_PAUSE).await;
    }
}

/// Lists the transactions that delay the slot. Fails once the slot retains too much WAL or delays another session, or
/// the server is lost.
async fn watch_creation(
    context: &Context,
    connection: &ProbeConnection,
    slot: &str,
) -> Result<Infallible, ReaderError> {
    let retention = Retention::new(slot, context.max_retained_bytes);
    loop {
        sleep(CHECK_INTERVAL).await;
        let transactions = connection.blocking_transactions().await;
        publish_blocking(&context.hub, transactions.unwrap_or_default());
        let health = retention.check(connection).await?;
        context.publish_max_retained(health.limit);
        match health.retained() {
            // The server may not have reserved the slot yet.
            Ok(_) | Err(ReaderError::SlotLost) => {}
            Err(error) => return Err(error),
        }
        if connection.is_slot_blocking(slot).await? {
            return Err(ReaderError::DelaysSession);
        }
    }
}
