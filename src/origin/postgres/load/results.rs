//! Loads the results of a statement group, each with its own statement.
//!
//! They always come from the primary, because a new result key has no fence that a replica could be checked against.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::batch::{KeySet, RowSink};
use super::listed::{Listed, MAX_PREPARED_PER_GROUP, has_distinct_names};
use super::send::{Query, Request, Target};
use super::settings::SettingsCheck;
use super::{OriginState, Route};
use crate::cache::{LoadError, LoadErrorKind};
use crate::ids::Generation;
use crate::origin::limit::ValueLimit;
use crate::origin::postgres::analysis::describe::{Untyped, describe_columns};
use crate::origin::postgres::error::{PgError, bad_statement};
use crate::origin::postgres::pool::discard::discard_on_cancel;
use crate::statements::Statements;
use crate::statements::keys::{Format, ResultKey, Stamp};
use crate::statements::request::{self, RequestError};
use crate::statements::rows::Column;
use crate::topology::model::group::CacheGroup;

/// The number of statements that one load runs at a time.
const CONCURRENCY: usize = 4;

/// What earlier loads have shown about a group's statements, by name.
#[derive(Default)]
pub(in crate::origin::postgres) struct StatementCache {
    generation: Option<Generation>,
    columns: HashMap<String, Arc<[Column]>>,
    /// The memory to reserve for a statement whose result has exceeded the group's usual size.
    reserved_bytes: HashMap<String, u64>,
    settings: Option<Arc<SettingsCheck>>,
}

/// The state that the statements of one load share.
struct Results<'a, 'keys, 'land> {
    shared: &'a Arc<OriginState>,
    group: &'a CacheGroup,
    statements: &'a Statements,
    sink: &'a RowSink<'keys, 'land>,
    key_set: KeySet,
    deadline: Instant,
}

impl OriginState {
    /// Loads result keys. An error affects only its own key, unless the server is unavailable.
    pub(super) async fn load_results(
        self: &Arc<Self>,
        group: &CacheGroup,
        statements: &Statements,
        sink: &RowSink<'_, '_>,
    ) -> Result<(), PgError> {
        let (key_set, deadline) = (KeySet::of_valid(sink, |_| Ok(())), self.primary.deadline());
        let results = &Results {
            shared: self,
            group,
            statements,
            sink,
            key_set,
            deadline,
        };
        let numbers = results.key_set.all();
        self.count_requested(Route::Primary, numbers.len());
        let loads =
            stream::iter(numbers).map(|number| async move { (number, results.load(number).await) });
        let (mut loads, mut outcome) = (loads.buffer_unordered(CONCURRENCY), Ok(()));
        while let Some((number, result)) = loads.next().await {
            match result {
                Ok(()) => {}
                Err(error) if error.kind == LoadErrorKind::Unavailable => outcome = Err(error),
                Err(error) => results.key_set.deliver(sink, number, Err(error.into())),
            }
        }
        outcome
    }
}

impl Results<'_, '_, '_> {
    async fn load(&self, number: usize) -> Result<(), PgError> {
        let (group, keys) = (self.group, &[number]);
        let key: Bytes = self.key_set.keys(keys).remove(0);
        let key = ResultKey::parse(&key)
            .ok_or_else(|| PgError::new(LoadErrorKind::BadKey, "not the key of a result"))?;
        let read = request::Request::parse(
            self.statements,
            group.derivation.as_deref(),
            key.request.as_bytes(),
        );
        let read = read.map_err(|error| match error {
            RequestError::BadKey(message) => PgError::new(LoadErrorKind::BadKey, message),
            RequestError::Refused(message) => bad_statement(message),
        })?;
        let settings = self.settings_check(key.stamp)?;
        let failed = |error: PgError| {
            if let Some(settings) = &settings {
                settings.handle_error(&error, &group.name, &self.shared.primary);
            }
            PgError::new(
                error.kind,
                format!("statement {}: {}", read.name, error.message),
            )
        };
        let limit = ValueLimit::for_group(&group.definition, self.shared.transport_bytes);
        let listed = self
            .listed(&read, key.format, limit.bytes, settings.clone())
            .await;
        let query = Query::Listed(Arc::new(listed.map_err(failed)?));
        let state = self.shared.group_state(group.id);
        let reserved = self.with_cache(|cache| cache.reserved_bytes.get(read.name).copied());
        let mut max_row = state
            .share
            .expected()
            .max(reserved.unwrap_or(0))
            .min(limit.bytes);
        // A larger result runs again with more memory. The limit at least doubles, in case the result is growing.
        loop {
            let request = Request {
                group,
                query: query.clone(),
                key_set: &self.key_set,
                sink: self.sink,
                keys,
                max_row,
                target: &Target::Primary,
                deadline: self.deadline,
            };
            let summary = self
                .shared
                .execute(&request)
                .await
                .map_err(|failure| failed(failure.error))?;
            state.share.adapt(summary.lengths);
            let Some(&(_, bytes)) = summary.too_long.first() else {
                return Ok(());
            };
            limit
                .check(bytes)
                .map_err(|error: LoadError| failed(error.into()))?;
            max_row = (2 * bytes).min(limit.bytes);
            let reserved = max_row.min(group.definition.max_value_bytes);
            self.with_cache(|cache| cache.reserved_bytes.insert(read.name.to_owned(), reserved));
        }
    }

    async fn listed(
        &self,
        read: &request::Request<'_>,
        format: Format,
        max_value_bytes: u64,
        settings: Option<Arc<SettingsCheck>>,
    ) -> Result<Listed, PgError> {
        let group = self.group;
        Ok(Listed {
            sql: read.sql.to_owned(),
            arguments: read
                .arguments()
                .map(|text| Untyped(Some(text.to_owned())))
                .collect(),
            columns: match format {
                Format::Objects => None,
                Format::Table => Some(self.columns(read.name, read.sql).await?),
            },
            is_prepared: read.is_lookup()
                && (self.statements.texts().keys())
                    .take(MAX_PREPARED_PER_GROUP)
                    .any(|it| it == read.name),
            date_style: group.derivation.as_ref().and_then(|it| it.date_style()),
            settings,
            group: group.id,
            generation: group.generation,
            max_value_bytes,
        })
    }

    /// A result without a stamp is never stored, so any session may load it.
    fn settings_check(&self, stamp: Option<Stamp>) -> Result<Option<Arc<SettingsCheck>>, PgError> {
        let (Some(stamp), Some(derivation)) = (stamp, &self.group.derivation) else {
            return Ok(None);
        };
        if stamp.derivation != derivation.hash {
            return Err(PgError::new(
                LoadErrorKind::BadKey,
                "the group has restarted",
            ));
        }
        Ok(derivation.comparison.as_ref().map(|comparison| {
            let new = || Arc::new(SettingsCheck::new(comparison, &self.shared.primary));
            self.with_cache(|cache| Arc::clone(cache.settings.get_or_insert_with(new)))
        }))
    }

    /// A schema change that affects results starts a new generation, which empties the cache.
    fn with_cache<T>(&self, access: impl FnOnce(&mut StatementCache) -> T) -> T {
        let (state, generation) = (
            self.shared.group_state(self.group.id),
            Some(self.group.generation),
        );
        let mut cache = state.statements.lock();
        if cache.generation != generation {
            *cache = StatementCache {
                generation,
                ..StatementCache::default()
            };
        }
        access(&mut cache)
    }

    async fn columns(&self, name: &str, sql: &str) -> Result<Arc<[Column]>, PgError> {
        if let Some(columns) = self.with_cache(|cache| cache.columns.get(name).cloned()) {
            return Ok(columns);
        }
        let slot = self
            .shared
            .acquire_slot(&self.shared.primary, self.group.id)
            .await?;
        let columns: Arc<[Column]> =
            discard_on_cancel(&slot, Box::pin(describe_columns(&slot, sql)))
                .await?
                .into();
        // Repeated names are matched by position, which a migration can change for `*` before the group is reset.
        if has_distinct_names(&columns) || !sql.contains('*') {
            self.with_cache(|cache| cache.columns.insert(name.to_owned(), Arc::clone(&columns)));
        }
        Ok(columns)
    }
}
