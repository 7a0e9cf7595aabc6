//! Decides whether one load of a statement group uses a prepared statement.

use parking_lot::Mutex;
use tokio::time::Instant;

use super::generic_plans::{self, Choice};
use super::listed::{Listed, MAX_PREPARED_PER_GROUP};
use super::profiles::Profile;
use super::unique_keys::{UNIQUE_KEY_LIFETIME, UniqueKeys, is_unique_lookup};
use crate::origin::postgres::pool::connections::Connection;
use crate::statements::request::Request;
use crate::task::boxed;

/// Sets the SQL and the ID under which `listed` is prepared, or leaves it unchanged.
pub(super) async fn choose(
    connection: &Connection,
    read: &Request<'_>,
    profile: &Mutex<Profile>,
    keys: &UniqueKeys,
    listed: &mut Listed<'_>,
) {
    let group = listed.group;
    let (Some(statements), Some(derivation), Some(derived), Some(id)) = (
        group.statements(),
        &group.derivation,
        read.derived(),
        read.id(),
    ) else {
        return;
    };
    let mut eligible = statements.texts().keys().take(MAX_PREPARED_PER_GROUP);
    if !eligible.any(|it| it == read.name) {
        return;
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
        return;
    }
    let length = generic_plans::list_length(&derived.parameters, read.arguments());
    let choice = profile.lock().plan(length).choose(now);
    if choice == Choice::Unprepared {
        return;
    }
    let original = listed.sql.clone();
    if length == 1 && derived.parameters.iter().any(|it| it.is_array) {
        listed.sql = generic_plans::for_single_elements(&original, &derived.parameters).into();
    }
    let plan = if let Choice::Prepared(plan) = choice {
        Some(plan)
    } else {
        let text = listed.text();
        let plan = boxed(generic_plans::check(
            connection,
            &text,
            derived.parameters.len(),
        ))
        .await;
        profile.lock().plan(length).record(plan, now);
        plan
    };
    match plan.filter(|it| length <= it.max_list_length) {
        Some(plan) => listed.prepared_id = Some(id ^ plan.hash),
        None => listed.sql = original,
    }
}
