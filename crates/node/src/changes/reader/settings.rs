//! Tracks the database settings under which statement groups load, so that a group restarts when they change.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::connection::{Database, transient, with_query_timeout};
use super::context::{KnownSettings, StreamContext};
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::changes::SettingsVersion;
use gcache_postgres::follow::FollowError;
use gcache_runtime::task::boxed;
use gcache_sql::model::comparison::Comparison;

/// The longest pause between checks, which is otherwise half of the group's `max_staleness`.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often the settings are read again if their version can miss a change.
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// How often they are tried again after the server has refused a query, which it logs.
const REFUSED_INTERVAL: Duration = Duration::from_mins(1);

/// Returns when the group is a statement group that must restart with another comparison, or because its stored
/// start predates admissions.
pub(super) async fn until_changed(
    shared: &StreamContext,
    group: &CacheGroup,
    has_admissions: bool,
) {
    let (Some(follow), Some(_)) = (&group.definition.follow, group.definition.statements()) else {
        return pending().await;
    };
    let interval = MAX_CHECK_INTERVAL.min(follow.max_staleness / 2);
    loop {
        sleep(interval).await;
        if !has_admissions {
            return;
        }
        if comparison(shared, group, interval).await != published(shared, group) {
            return tracing::info!(
                group = &*group.name,
                "restarting a statement group with new database settings"
            );
        }
    }
}

/// The comparison that the group should have, as of at most `max_age` ago. After a transient failure it is the published
/// one, which is safe because loads are checked against it.
pub(super) async fn comparison(
    shared: &StreamContext,
    group: &CacheGroup,
    max_age: Duration,
) -> Option<Arc<Comparison>> {
    group.definition.statements()?;
    let published = published(shared, group);
    let mut known = shared.settings.lock().await;
    if known
        .as_ref()
        .is_none_or(|it| it.checked_at.elapsed() >= max_age)
        && let Err(error) = boxed(refresh(&shared.database, &mut known)).await
    {
        tracing::debug!(%error, "failed to read the database settings");
        return published;
    }
    let (_, session) = known.as_ref()?.found.as_ref()?;
    let unchanged = published.filter(|it| it.covers(&session.comparison));
    unchanged.or_else(|| Some(Arc::new(session.comparison.clone())))
}

fn published(shared: &StreamContext, group: &CacheGroup) -> Option<Arc<Comparison>> {
    let view = shared.committer.context.view();
    view.cache_group(group.id)?
        .derivation
        .as_ref()?
        .comparison
        .clone()
}

async fn refresh(
    database: &Database,
    known: &mut Option<KnownSettings>,
) -> Result<(), FollowError> {
    let (now, probes) = (Instant::now(), database.probes().await.map_err(transient)?);
    let version = with_query_timeout(SettingsVersion::read(probes.client())).await?;
    drop(probes);
    if let Some(known) = known
        && known.version == version
        && (known.found.is_some() || now < known.read_at + REFUSED_INTERVAL)
    {
        if let Some((names, session)) = &mut known.found
            && version.misses_changes(&database.source)
            && now >= known.read_at + READ_INTERVAL
        {
            let other = database.session_settings(names).await?;
            // A pooler can have sessions from before and after a change. Following both would reset groups repeatedly.
            if other.started_at_unix_us >= session.started_at_unix_us {
                *session = other;
            }
            known.read_at = now;
        }
        known.checked_at = now;
        return Ok(());
    }
    let read = async {
        let names = database.setting_names(&version).await?;
        let session = database.session_settings(&names).await?;
        Ok((names, session))
    };
    let found = match read.await {
        Err(FollowError::Unsupported(reason)) => {
            tracing::warn!(
                reason,
                "cannot read the database settings that driver hooks compare"
            );
            None
        }
        found => Some(found?),
    };
    *known = Some(KnownSettings {
        version,
        found,
        read_at: now,
        checked_at: now,
    });
    Ok(())
}
