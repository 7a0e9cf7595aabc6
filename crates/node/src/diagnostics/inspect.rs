//! Checks whether this node's origin can load groups that an operator has not applied yet.
//!
//! The control service calls it for `group plan` and `group apply`. It runs one request at a time, because an
//! inspection takes a connection that loads could use.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::audit::audit;
use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition, OnPrimaryDown};
use gcache_core::topology::model::rules::{MAX_GROUPS, invalid_field, is_group_name};
use gcache_core::topology::view::View;
use gcache_postgres::{Backend, BoxFuture, Finding};
use gcache_rpc::changes::wire::{DeriveResponse, derive_response};
use gcache_rpc::control_proto::{self, CheckGroupsReply, CheckedGroup};
use gcache_rpc::pipeline::transport_limit;
use gcache_runtime::config::RuntimeConfig;
use gcache_types::ids::{Epoch, Generation, GroupId};

/// Maximum queued requests; further ones are rejected.
const MAX_QUEUED: usize = 8;

/// The placeholder ID of a group under inspection. It is never assigned to a real group.
const NO_GROUP: GroupId = GroupId(0);

/// Inspects groups at the origin. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Inspector {
    origin: Arc<dyn Backend>,
    /// The runtime for loads, which reuse the connections that an inspection opens.
    runtime: Handle,
    /// Timeout per group.
    group_timeout: Duration,
    /// Timeout for all groups of a request.
    deadline: Duration,
    /// The largest value that this node can send to a frontend.
    transport_bytes: u64,
    queue: Arc<Semaphore>,
    mutex: Arc<Mutex<()>>,
}

/// Upper limit on the timeout of a request. The CLI waits 30 s for the reply, so the findings must arrive before that.
const MAX_DEADLINE: Duration = Duration::from_secs(20);

impl Inspector {
    /// Creates an inspector for `origin`. The timeout is `origin.timeout` per group or statement, and the lesser of
    /// `node.max_deadline` and [`MAX_DEADLINE`] per request.
    pub(crate) fn new(origin: Arc<dyn Backend>, config: &RuntimeConfig) -> Self {
        Self {
            origin,
            runtime: Handle::current(),
            group_timeout: config.origin.timeout,
            deadline: config.node.max_deadline.min(MAX_DEADLINE),
            transport_bytes: transport_limit(config) as u64,
            queue: Arc::new(Semaphore::new(1 + MAX_QUEUED)),
            mutex: Arc::default(),
        }
    }

    pub(crate) fn origin(&self) -> &Arc<dyn Backend> {
        &self.origin
    }

    /// Inspects the groups in an encoded `SetGroups`. Groups that time out are reported as unchecked. Cancel-safe.
    ///
    /// # Errors
    /// The command is not a `SetGroups`, a group is invalid, or there are too many concurrent requests.
    pub(crate) async fn check(&self, command: &[u8]) -> Result<CheckGroupsReply, Status> {
        let groups = decode_groups(command)?;
        let _permit = self.queue.try_acquire().map_err(|_| busy())?;
        let deadline = Instant::now() + self.deadline;
        let mutex = timeout_at(deadline, self.mutex.lock()).await;
        let _guard = mutex.map_err(|_| busy())?;
        let mut results = Vec::with_capacity(groups.len());
        for group in groups {
            let statements = group.definition.statements().map_or(1, |it| {
                it.texts().len() + it.learning().map_or(0, |it| it.tables.len())
            });
            let group_deadline =
                deadline.min(Instant::now() + self.group_timeout * statements as u32);
            results.push(self.check_one(group, group_deadline).await);
        }
        Ok(CheckGroupsReply {
            origin: self.origin.describe(),
            groups: results,
            warnings: self.warnings(),
        })
    }

    /// Describes the dependencies of the statements in an encoded `SetGroups` or, if it has none, the costly
    /// replica identities. Cancel-safe.
    ///
    /// # Errors
    /// As for [`check`](Self::check), or the origin has failed.
    pub(crate) async fn derive(&self, command: &[u8]) -> Result<DeriveResponse, Status> {
        let (groups, origin) = (decode_groups(command)?, Arc::clone(&self.origin));
        let derive = async move {
            let mut statements = Vec::new();
            for group in &groups {
                let Some(listed) = group.definition.statements() else {
                    continue;
                };
                let derivation = origin
                    .derive(listed)
                    .await
                    .map_err(|error| Status::unavailable(error.message))?;
                statements.extend(derivation.statements.iter().filter_map(|(name, derived)| {
                    Some(derive_response::Statement {
                        group: group.name.to_string(),
                        name: name.clone(),
                        dependencies: derivation.describe(derived.as_ref().ok()?),
                    })
                }));
            }
            let (mut wal_warnings, mut server_warnings) = (Vec::new(), Vec::new());
            if groups.iter().all(|it| it.definition.statements().is_none()) {
                let definitions: Vec<_> = groups.into_iter().map(|it| it.definition).collect();
                let warnings = origin.wal_warnings(&definitions).await;
                wal_warnings = warnings.map_err(|error| Status::unavailable(error.message))?;
                let warnings = origin.server_warnings().await;
                server_warnings = warnings.map_err(|error| Status::unavailable(error.message))?;
            }
            Ok(DeriveResponse {
                statements,
                wal_warnings,
                server_warnings,
                audit: None,
            })
        };
        self.respond(Box::pin(derive)).await
    }

    /// Audits the publication and the view's learning groups. Cancel-safe.
    ///
    /// # Errors
    /// There are too many concurrent requests, or the origin has failed.
    pub(crate) async fn audit(&self, view: Arc<View>) -> Result<DeriveResponse, Status> {
        let origin = Arc::clone(&self.origin);
        let response = async move {
            let result = audit(&*origin, &view).await;
            Ok(DeriveResponse {
                audit: Some(result.map_err(|error| Status::unavailable(error.message))?),
                ..DeriveResponse::default()
            })
        };
        self.respond(Box::pin(response)).await
    }

    /// Computes a response on the load runtime, within the request's timeout.
    async fn respond(
        &self,
        response: BoxFuture<'static, Result<DeriveResponse, Status>>,
    ) -> Result<DeriveResponse, Status> {
        let _permit = self.queue.try_acquire().map_err(|_| busy())?;
        let mut tasks = JoinSet::new();
        tasks.spawn_on(response, &self.runtime);
        match timeout_at(Instant::now() + self.deadline, tasks.join_next()).await {
            Ok(Some(Ok(result))) => result,
            _ => Err(Status::unavailable("the origin did not respond in time")),
        }
    }

    /// Returns warnings about the primary and the read replicas.
    fn warnings(&self) -> Vec<String> {
        let replicas = self.origin.replicas().into_iter();
        let unused = replicas.filter_map(|(name, state)| {
            let reason = state.err()?;
            Some(format!("read replica {name} is not in use: {reason}"))
        });
        self.origin.warnings().into_iter().chain(unused).collect()
    }

    async fn check_one(&self, group: CacheGroup, group_deadline: Instant) -> CheckedGroup {
        let mut result = CheckedGroup {
            group: group.name.to_string(),
            ..CheckedGroup::default()
        };
        if group_deadline <= Instant::now() {
            result.unchecked = format!(
                "the {:?} timeout for checking all groups expired",
                self.deadline
            );
            return result;
        }
        let lacks_replicas = group.definition.on_primary_down == OnPrimaryDown::Replica
            && !self.origin.has_replicas();
        let lacks_changes =
            group.definition.is_followed() && self.origin.change_source(None).is_none();
        let max_value_bytes = group.definition.max_value_bytes;
        match timeout_at(group_deadline, self.inspect(group)).await {
            Ok(Ok(findings)) => result.findings = findings.into_iter().map(to_wire).collect(),
            Ok(Err(error)) => result.unchecked = error.message,
            Err(_) => result.unchecked = "the origin did not respond in time".into(),
        }
        if lacks_changes {
            let text =
                "follow needs a PostgreSQL origin; remove it from the group, or set origin.url";
            result.findings.push(to_wire(Finding::error(text)));
        }
        if lacks_replicas {
            let text =
                "on_primary_down = \"replica\" has no effect, because origin.replicas is empty";
            result.findings.push(to_wire(Finding::warning(text)));
        }
        if max_value_bytes > self.transport_bytes {
            let text = format!(
                "max_value_bytes is {max_value_bytes}, but pipeline.max_message limits values to {} bytes, and larger \
                 ones return 413: lower max_value_bytes, or raise pipeline.max_message on all nodes and frontends",
                self.transport_bytes
            );
            result.findings.push(to_wire(Finding::warning(text)));
        }
        result
    }

    /// Runs the origin's inspection on the load runtime. Cancel-safe.
    async fn inspect(&self, group: CacheGroup) -> Result<Vec<Finding>, LoadError> {
        let origin = Arc::clone(&self.origin);
        // Dropping the set aborts the task.
        let mut tasks = JoinSet::new();
        tasks.spawn_on(async move { origin.inspect(&group).await }, &self.runtime);
        match tasks.join_next().await {
            Some(Ok(result)) => result,
            _ => Err(LoadError::new(
                LoadErrorKind::Internal,
                "the group check was aborted",
            )),
        }
    }
}

fn busy() -> Status {
    Status::resource_exhausted("too many concurrent group checks, try again")
}

fn to_wire(finding: Finding) -> control_proto::Finding {
    control_proto::Finding {
        is_error: finding.is_error,
        text: finding.text,
    }
}

/// Decodes and validates a command's groups. Their fields end up in SQL statements, so this applies the same validation
/// as the replicated state.
fn decode_groups(command: &[u8]) -> Result<Vec<CacheGroup>, Status> {
    let command =
        Command::decode(command).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let Command::SetGroups(set) = command else {
        return Err(Status::invalid_argument("only groups can be checked"));
    };
    if set.upserts.len() > MAX_GROUPS {
        let message = format!(
            "{} groups exceed the limit of {MAX_GROUPS} per cluster",
            set.upserts.len()
        );
        return Err(Status::invalid_argument(message));
    }
    set.upserts.into_iter().map(validate_group).collect()
}

fn validate_group((name, definition): (Arc<str>, GroupDefinition)) -> Result<CacheGroup, Status> {
    if !is_group_name(&name) {
        return Err(Status::invalid_argument(format!(
            "{name:?} is not a valid group name"
        )));
    }
    if let Some(field) = invalid_field(&definition) {
        return Err(Status::invalid_argument(format!(
            "group {name}: {field} is not valid"
        )));
    }
    Ok(CacheGroup {
        id: NO_GROUP,
        name,
        generation: Generation(0),
        copies_since: Epoch(0),
        derivation: None,
        learned: None,
        definition,
    })
}
