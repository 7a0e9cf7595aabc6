//! Decides whether one load of a statement group uses a prepared statement.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::generic_plans::Attempt;
use super::listed::{Listed, MAX_PREPARED_PER_GROUP};
use super::prepared_forms::{for_single_elements, list_length, with_constant_limits};
use super::profiles::Profile;
use super::unique_keys::{UNIQUE_KEY_LIFETIME, UniqueKeys, is_unique_lookup};
use crate::pool::connections::Connection;
use gcache_runtime::task::boxed;
use gcache_sql::matching::request::Request;

/// A generic plan is made for ten elements, and compares each row with all of them.
const MAX_LIST_LENGTH: usize = 128;

/// An execution whose time counts in the [costs](super::generic_plans) of its statement.
#[derive(Clone, Copy)]
pub(super) struct Trial {
    has_long_lists: bool,
    /// Set if it is prepared.
    attempt: Option<Attempt>,
}

impl Trial {
    /// The time after which a prepared execution is repeated unprepared.
    pub(super) fn limit(self) -> Option<Duration> {
        self.attempt.map(|it| it.limit)
    }

    /// `elapsed` is `None` if it was cancelled, or has failed with a forced plan.
    pub(super) fn record(self, profile: &mut Profile, elapsed: Option<Duration>) {
        let costs = profile.plan_costs(self.has_long_lists);
        match (self.attempt, elapsed) {
            (Some(attempt), Some(it)) => costs.record_prepared(attempt, it, Instant::now()),
            (Some(attempt), None) => costs.record_cancellation(attempt, Instant::now()),
            (None, Some(it)) => costs.record_unprepared(it),
            (None, None) => {}
        }
    }
}

/// Sets the SQL and the ID under which `listed` is prepared, or leaves it unchanged. `None` if its time does not
/// count.
pub(super) async fn choose(
    connection: &Connection,
    read: &Request<'_>,
    profile: &Mutex<Profile>,
    keys: &UniqueKeys,
    listed: &mut Listed<'_>,
) -> Option<Trial> {
    let group = listed.group;
    let (Some(statements), Some(derivation), Some(derived), Some(id)) = (
        group.statements(),
        &group.derivation,
        read.derived(),
        read.id(),
    ) else {
        return None;
    };
    let mut eligible = statements.texts().keys().take(MAX_PREPARED_PER_GROUP);
    if !eligible.any(|it| it == read.name) {
        return None;
    }
    let (known, now) = (profile.lock().is_unique_lookup, Instant::now());
    let (is_unique, expires_at) = match known.filter(|(_, expires_at)| now < *expires_at) {
        Some(known) => known,
        None => (
            boxed(is_unique_lookup(connection, keys, derivation, derived)).await,
            now + UNIQUE_KEY_LIFETIME,
        ),
    };
    profile.lock().is_unique_lookup = Some((is_unique, expires_at));
    if is_unique {
        listed.prepared_id = Some(id);
        return None;
    }
    let arguments: Vec<_> = read.arguments().collect();
    let length = list_length(&derived.parameters, read.arguments());
    (length <= MAX_LIST_LENGTH).then_some(())?;
    let has_long_lists = length > 1;
    let attempt = profile.lock().plan_costs(has_long_lists).choose(now);
    if let Some(attempt) = attempt {
        let mut sql = listed.sql.clone();
        if !has_long_lists && derived.parameters.iter().any(|it| it.is_array) {
            sql = for_single_elements(&sql, &derived.parameters).into();
        }
        match with_constant_limits(&sql, &arguments) {
            // Each further text needs its own plan on each connection.
            Some(form) if profile.lock().repeats_form(xxh3_64(form.as_bytes())) => {
                sql = form.into()
            }
            // Its generic plan would be for another number of rows. As a sample, a deep page would distort the mean.
            Some(_) if attempt.is_forced => return None,
            _ => {}
        }
        (listed.sql, listed.prepared_id) = (sql, Some(id));
        listed.is_forced = attempt.is_forced;
    }
    Some(Trial {
        has_long_lists,
        attempt,
    })
}
