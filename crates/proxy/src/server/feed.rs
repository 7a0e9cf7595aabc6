//! Follows gcache's feed of commits for the store, and lets reads wait for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Worker;
use crate::client::commands::command;
use crate::store::freshness::Moment;
use gcache_core::changes::feed::Update;

/// gcache replies within half a second even without news.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// While no read is probed, commits are fetched in batches.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// Otherwise they are fetched at once, up to this average interval and burst. Beyond that, most fetches would precede no
/// probe, so a read that needs one asks for it.
const BUSY_INTERVAL: Duration = Duration::from_millis(6);
const BURST: u32 = 8;

#[derive(Default)]
pub(super) struct Feed {
    moments: watch::Sender<Moment>,
    demand: Notify,
}

impl Feed {
    /// Returns once the feed is past `moment`, or after `limit`.
    pub(super) async fn wait(&self, moment: Moment, limit: Duration) {
        self.demand.notify_one();
        let mut moments = self.moments.subscribe();
        let _is_behind = timeout(limit, moments.wait_for(|it| *it > moment)).await;
    }
}

/// Never returns if the proxy has a store.
pub(super) async fn follow(worker: Arc<Worker>) {
    let (state, mut cursor) = (&worker.state, "0".to_owned());
    let Some((store, cache)) = state.shared.store.as_ref().zip(worker.cache.as_ref()) else {
        return;
    };
    let mut refilled_at = Duration::ZERO;
    loop {
        let request = command(&["GCACHE.FEED", &cache.options.group, &cursor]);
        let reply = timeout(REPLY_TIMEOUT, cache.call(&request)).await;
        let Some(update) = reply.ok().and_then(|it| Update::parse(&it.ok()?.value?)) else {
            store.suspend();
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        if !store.is_following() {
            state.shared.availability.update(|it| it.note_recovery());
        }
        cursor.clone_from(&update.cursor);
        let now = state.started_at.elapsed();
        state.feed.moments.send_replace(store.apply(update, now));
        let burst = BURST * BUSY_INTERVAL;
        refilled_at = (refilled_at.max(now) + BUSY_INTERVAL).min(now + burst + BUSY_INTERVAL);
        let pause = if store.is_in_use(now) {
            refilled_at.saturating_sub(now + burst)
        } else {
            IDLE_INTERVAL
        };
        if !pause.is_zero() {
            let _is_due = timeout(pause, state.feed.demand.notified()).await;
        }
    }
}
