//! Keeps a statement's result across commits that changed no row which it can depend on.
//!
//! A joined result is revalidated by the keys in its rows, without a query.
//!
//! docs/internals/change-stream.md has the argument. Any failure here leads to an ordinary load.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_128;

use super::{LoaderState, PendingLoad};
use crate::control_state::ControlState;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use crate::state::lease::SharedLease;
use gcache_core::cache::{Cache, Entry, Kind, LoadError, LoadErrorKind, LoadPermit, Phase, Role};
use gcache_core::changes::KeyScope;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::Row;
use gcache_rpc::changes::statements::get_changed_rows;
use gcache_rpc::changes::wire::changed_rows_request::Wanted;
use gcache_rpc::changes::wire::{ChangedRowsRequest, ChangedRowsResponse};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::key_plan::SharedPlan;
use gcache_sql::dependencies::revalidation::{Checkpoint, KeyPlans, Record};
use gcache_sql::dependencies::row_filter::RowTest;
use gcache_sql::matching::request::Request;
use gcache_sql::model::keys::{ResultKey, Stamp};
use gcache_sql::model::rows::parse_rows;
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::sql_lexer::tokenize;

/// How long a load waits for its statement's plan.
const PLAN_TIMEOUT: Duration = Duration::from_millis(100);

/// The parts of a node that revalidation needs.
pub(crate) struct Revalidator {
    me: LocalId,
    from: Caller,
    lease: SharedLease,
    cache: Cache,
    tracker: ChangeTracker,
    plans: Mutex<KeyPlans>,
}

impl Revalidator {
    pub(crate) fn new(control: &ControlState, cache: &Cache, tracker: &ChangeTracker) -> Self {
        Self {
            me: control.me.clone(),
            from: control.from.clone(),
            lease: control.node_lease.clone(),
            cache: cache.clone(),
            tracker: tracker.clone(),
            plans: Mutex::default(),
        }
    }
}

/// The load of a result that its owner will store.
pub(super) struct ResultLoad<'a> {
    shared: &'a LoaderState,
    parts: &'a Revalidator,
    group: &'a CacheGroup,
    key: ResultKey<'a>,
    hash: KeyHash,
    stamp: Stamp,
    /// The latest checkpoint before the load's query.
    checkpoint: Checkpoint,
    plan: Option<Arc<SharedPlan>>,
}

impl<'a> ResultLoad<'a> {
    /// `None` for any other load, and before the group's first barrier.
    pub(super) fn of(
        shared: &'a LoaderState,
        group: &'a CacheGroup,
        pending: &PendingLoad,
        key: &'a [u8],
    ) -> Option<Self> {
        let permit = &pending.lead;
        if pending.kind != EntryKind::Result || permit.role() != Role::Owner {
            return None;
        }
        let key = ResultKey::parse(key)?;
        let (parts, hash) = (shared.revalidator.as_ref()?, permit.hash());
        let scope = KeyScope::of(&shared.view.borrow(), group.id, hash.partition())?;
        Some(Self {
            shared,
            parts,
            group,
            hash,
            key,
            stamp: key.stamp?,
            checkpoint: parts.tracker.coverage().checkpoint(&scope, 0)?,
            plan: None,
        })
    }

    /// Loads the result, whose key is the only one in `keys`, and remembers it so that it can be revalidated.
    pub(super) async fn load(
        &self,
        keys: &[Bytes],
        mut on_row: impl FnMut(usize, Row) + Send,
    ) -> Result<(), LoadError> {
        let mut started_at = Instant::now();
        let joined = self.load_with_outer_joins(&keys[0]).await;
        let has_outer_joins = joined.is_some();
        if !has_outer_joins {
            started_at = Instant::now();
        }
        let mut on_row = |index: usize, row: Row| {
            if let Ok(Some(value)) = &row {
                self.record(value, started_at.elapsed(), has_outer_joins);
            }
            on_row(index, row);
        };
        let Some(row) = joined else {
            let origin = &self.shared.origin;
            return (origin.load_entries(EntryKind::Result, self.group, keys, &mut on_row)).await;
        };
        on_row(0, row);
        Ok(())
    }

    fn record(&self, value: &[u8], load_time: Duration, has_outer_joins: bool) {
        let plan = self.plan.as_ref();
        if !has_outer_joins
            && plan.is_some()
            && let Some(costs) = self.parts.plans.lock().costs(self.stamp.derivation)
        {
            costs.record_original(load_time);
        }
        let plan = plan.filter(|it| it.plan.outer_joins.is_some() == has_outer_joins);
        let record = Record {
            digest: self.stamp.digest,
            content: xxh3_128(value),
            checkpoint: self.checkpoint,
            load_time,
            key_plan: plan.map(|it| it.id),
            sweeps: 0,
        };
        self.parts
            .tracker
            .records()
            .loaded(self.stamp.derivation, self.hash, record);
    }

    /// The cached result under earlier versions, if it is worth an attempt.
    pub(super) fn predecessor(&self, permit: &LoadPermit) -> Option<(Entry, Record)> {
        let record = (self.parts.tracker.records()).candidate(self.stamp.derivation, self.hash);
        let record = record.filter(|it| it.digest != self.stamp.digest)?;
        let key = ResultKey {
            stamp: Some(Stamp {
                digest: record.digest,
                ..self.stamp
            }),
            ..self.key
        };
        let entry = self
            .parts
            .cache
            .peek(self.group.id, &key.encode(), self.hash)?;
        let token = permit.token();
        let is_usable = (entry.generation(), entry.tenure()) == (token.generation, token.tenure)
            && entry.kind() == Kind::Value
            && entry.phase(self.shared.clock.now()) == Phase::Fresh
            && xxh3_128(entry.value()) == record.content;
        is_usable.then_some((entry, record))
    }

    /// Whether the predecessor reflects every commit that has invalidated its versions. Cancel-safe.
    pub(super) async fn revalidate(&mut self, key: &[u8], value: &[u8], record: Record) -> bool {
        let position = self.unaffected_until(key, value, &record).await;
        (self.shared.metrics).add_revalidations(self.group, position.is_some(), 1);
        let Some(position) = position else {
            return false;
        };
        let record = Record {
            digest: self.stamp.digest,
            checkpoint: Checkpoint {
                // A reader before cluster version 22 reports no position.
                lsn: position.max(self.checkpoint.lsn),
                ..record.checkpoint
            },
            ..record
        };
        self.parts
            .tracker
            .records()
            .revalidated(self.stamp.derivation, self.hash, record);
        true
    }

    /// The reader's position, if no commit up to there has affected the value.
    async fn unaffected_until(&mut self, key: &[u8], value: &[u8], record: &Record) -> Option<u64> {
        let (started_at, statement) = (Instant::now(), self.stamp.derivation);
        self.confirm_reader(record)?;
        let compared = self.compare_keys(value, record).await;
        if let Some(compared) = compared.as_ref().filter(|it| it.is_unaffected) {
            return Some(compared.position);
        }
        (self.parts.tracker.records().allows_query(statement, record)).then_some(())?;
        let (limit, unaffected_tables) =
            compared.map_or((u64::MAX, Vec::new()), |it| (it.position, it.tables));
        let position = self.test_rows(key, record, unaffected_tables).await;
        if position.is_none() {
            self.parts
                .tracker
                .records()
                .failed(statement, started_at.elapsed());
        }
        Some(position?.min(limit))
    }

    /// Checks that the record's reader has decoded every commit that has invalidated a version so far.
    fn confirm_reader(&self, record: &Record) -> Option<()> {
        let (tracker, view) = (&self.parts.tracker, &self.shared.view);
        let (group, partition) = (self.group.id, self.hash.partition());
        let scope = || KeyScope::of(&view.borrow(), group, partition);
        let now = self.shared.clock.now();
        // The lease comes before the view: while it lasts, no reader of a term after the view's begins.
        (self.parts.lease.is_valid(now) && tracker.coverage().is_group_current(&scope()?, now))
            .then_some(())?;
        let view = view.borrow();
        // The reader of a later start need not have all changes since the predecessor.
        let is_same_start = view.cache_group(group)?.generation == self.group.generation;
        let terms = [view.changes().term, self.checkpoint.term];
        (is_same_start && terms == [record.checkpoint.term; 2]).then_some(())
    }

    /// The reader's position, if the changed rows of the other tables all fail the statement's conditions.
    async fn test_rows(
        &self,
        key: &[u8],
        record: &Record,
        unaffected_tables: Vec<u32>,
    ) -> Option<u64> {
        let request = ChangedRowsRequest {
            max_bytes: record.max_bytes(),
            unaffected_tables,
            ..self.request(record.checkpoint)
        };
        let response = self.ask_reader(request, record.step_timeout()).await?;
        let test = RowTest {
            sql: response.sql,
            rows: response.rows,
        };
        if !test.sql.is_empty() {
            let query = self.shared.origin.is_unaffected(self.group, key, &test);
            let outcome = timeout(self.shared.settings.timeout, query).await;
            matches!(outcome, Ok(Ok(true))).then_some(())?;
        }
        Some(response.position)
    }

    fn statement_name(&self) -> &str {
        self.key.request.split('/').next().unwrap_or_default()
    }

    fn request(&self, since: Checkpoint) -> ChangedRowsRequest {
        ChangedRowsRequest {
            group: self.group.id.0,
            statement: self.statement_name().to_owned(),
            id: self.stamp.derivation,
            term: since.term,
            since: since.lsn,
            ..ChangedRowsRequest::default()
        }
    }

    /// `None` unless the response is complete.
    async fn ask_reader(
        &self,
        request: ChangedRowsRequest,
        limit: Duration,
    ) -> Option<ChangedRowsResponse> {
        let view = Arc::clone(&self.shared.view.borrow());
        let reader = view.member(view.changes().reader?.node)?;
        let call = async {
            if reader.id == self.parts.me.get() {
                return Some(self.parts.tracker.changed_rows(request).await);
            }
            let target = Target::of(reader, &self.parts.from);
            get_changed_rows(&target, request, limit).await.ok()
        };
        let response = timeout(limit, call).await.ok()?;
        response.filter(|it| it.is_complete)
    }

    /// Finds the statement's key plan, if it has one. Cancel-safe.
    pub(super) async fn find_plan(&mut self) {
        let (statement, clock) = (self.stamp.derivation, self.shared.clock);
        let is_due = self.parts.plans.lock().is_due(statement, clock.now());
        if is_due {
            let fetched = boxed(self.fetch_plan()).await;
            (self.parts.plans.lock()).update(statement, fetched, clock.now());
        }
        self.plan = self.parts.plans.lock().get(statement);
    }

    /// `None` if the reader cannot tell.
    async fn fetch_plan(&self) -> Option<Option<SharedPlan>> {
        let sql = (self.group.statements()?.texts()).get(self.statement_name())?;
        if !tokenize(sql).iter().any(|it| it.is("join")) {
            return Some(None);
        }
        let request = ChangedRowsRequest {
            wanted: Wanted::KeyPlan.into(),
            ..self.request(self.checkpoint)
        };
        let response = self.ask_reader(request, PLAN_TIMEOUT).await?;
        Some(SharedPlan::parse(&response.key_plan))
    }

    /// Loads the result with the plan's own statement. `None` if the original one must run instead. Cancel-safe.
    async fn load_with_outer_joins(&self, key: &Bytes) -> Option<Row> {
        let (plan, statement) = (&self.plan.as_ref()?.plan, self.stamp.derivation);
        let joins = plan.outer_joins.as_ref()?;
        let (plans, clock, started_at) = (&self.parts.plans, self.shared.clock, Instant::now());
        let limit = plans.lock().costs(statement)?.choose(clock.now())?;
        let mut loaded = None;
        let mut on_row = |_: usize, row: Row| loaded = Some(row);
        let load = (self.shared.origin).load_rewritten(self.group, key, &joins.sql, &mut on_row);
        let row = match timeout(limit, load).await {
            Ok(Ok(())) => loaded,
            Ok(Err(error)) => Some(Err(error)),
            Err(_) => None,
        };
        let row = row.filter(|row| match row {
            Ok(value) => (value.as_ref())
                .and_then(|it| parse_rows(self.key.format, it))
                .is_some_and(|rows| plan.fits(&rows) && joins.are_matched(&rows)),
            // A row without a match can cause these.
            Err(error) => !matches!(
                error.kind,
                LoadErrorKind::TooLarge | LoadErrorKind::BadValue | LoadErrorKind::BadStatement
            ),
        });
        match (plans.lock().costs(statement), &row) {
            (Some(costs), Some(Ok(_))) => costs.record_success(started_at.elapsed(), clock.now()),
            (Some(costs), None) => costs.record_failure(clock.now()),
            _ => {}
        }
        row
    }

    /// Compares a value with the keys that have changed since its checkpoint. Cancel-safe.
    async fn compare_keys(&self, value: &[u8], record: &Record) -> Option<Compared> {
        let shared = (self.plan.as_ref()).filter(|it| Some(it.id) == record.key_plan)?;
        let request = ChangedRowsRequest {
            wanted: Wanted::Keys.into(),
            key_plan: shared.id,
            ..self.request(record.checkpoint)
        };
        let response = self.ask_reader(request, record.step_timeout()).await?;
        let (plan, derivation) = (&shared.plan, self.group.derivation.as_deref());
        let read = Request::of_result(self.group.statements()?, derivation, self.key).ok()?;
        let rows = parse_rows(self.key.format, value)?;
        let is_valid = read.id() == Some(self.stamp.derivation)
            && response.keys.len() == plan.tables.len()
            && plan.fits(&rows);
        is_valid.then_some(())?;
        let unaffected = (0..).zip(&response.keys).filter(|(table, changed)| {
            changed.is_known && plan.is_unaffected(*table as usize, &read, &rows, &changed.hashes)
        });
        let tables: Vec<u32> = unaffected.map(|(table, _)| table).collect();
        Some(Compared {
            position: response.position,
            is_unaffected: tables.len() == plan.tables.len(),
            tables,
        })
    }
}

/// What the changed keys up to `position` say about a result.
struct Compared {
    position: u64,
    /// The indexes of the tables whose changes have not affected it.
    tables: Vec<u32>,
    /// Whether that is all of them.
    is_unaffected: bool,
}
