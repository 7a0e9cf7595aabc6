//! The tasks that no client waits for: commands to gcache, and the upkeep of the workers' state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::lookup::SLOW_LOAD;
use super::{State, Worker};
use crate::check::expected::{Cause, Expected};
use crate::client::commands::command;
use crate::client::pool::CacheOptions;
use crate::policy::local::merge_costs;
use crate::policy::shapes::OFFER_INTERVAL;
use crate::policy::usage::Usage;
use crate::protocol::rows::Verdict;
use crate::read::Offer;
use crate::read::verify::Comparison;
use gcache_sql::usage::bypasses::Bypass;
use gcache_sql::usage::masking::reported_sql;

/// How often the proxy reads gcache's session, and how long it waits for that or for a report's reply.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reports are sent at most at this rate, and at least this often.
const REPORT_BYTES_PER_POLL: usize = 32 << 10;
const MAX_POLLS_PER_REPORT: usize = 10;

/// The first pause before the next offer of a statement that gcache is learning.
const FIRST_OFFER_PAUSE: Duration = Duration::from_millis(100);

/// Further causes of bypasses are not logged.
const MAX_LOGGED_CAUSES: usize = 256;

/// Follows gcache's availability and session, merges the workers' costs, and sends the reports. Never returns.
pub(super) async fn watch(worker: Arc<Worker>, options: Arc<CacheOptions>) {
    let (mut logged, mut polls_until_report) = (BTreeSet::new(), 0);
    loop {
        let expected = session(&worker).await.map_err(with_remedy);
        set_problem(&worker.state, &options, expected.as_ref().err());
        let is_available = expected.is_ok();
        let shared = &worker.state.shared;
        shared.set_expected(expected.ok());
        shared.texts.sweep();
        merge_costs(&worker.state.locals, &shared.shapes);
        if let Some(pause) = shared.availability.update(|it| it.ddl_pause.take()) {
            tracing::info!(
                ?pause,
                "a client may have changed the schema, so all reads go to the database"
            );
        }
        if is_available && polls_until_report == 0 {
            let bytes = report(&worker, &mut logged).await;
            polls_until_report = MAX_POLLS_PER_REPORT.min(bytes / REPORT_BYTES_PER_POLL + 1);
        }
        polls_until_report = polls_until_report.saturating_sub(1);
        sleep(POLL_INTERVAL).await;
    }
}

async fn session(worker: &Worker) -> Result<Expected, String> {
    let cache = worker.cache.as_ref().ok_or("the proxy has no group")?;
    let options = &cache.options;
    let (request, limit) = (
        command(&["GCACHE.SESSION", &options.group]),
        POLL_INTERVAL.max(options.timeout),
    );
    let reply = timeout(limit, cache.call(&request)).await;
    let reply = reply
        .map_err(|_| "timed out".to_owned())?
        .map_err(|it| it.to_string())?;
    let json = reply.value.ok_or(
        reply
            .error
            .unwrap_or_else(|| "the group has not started".into()),
    )?;
    Ok(Expected::parse(&json)?)
}

/// gcache gives one reply to a wrong token and to an unknown group.
fn with_remedy(problem: String) -> String {
    match problem.split(' ').next() {
        Some("WRONGPASS" | "NOAUTH" | "NOPERM") => problem + "; check --group and --token-file",
        _ => problem,
    }
}

fn set_problem(state: &State, options: &CacheOptions, problem: Option<&String>) {
    let mut known = state.cache_problem.lock();
    if known.as_ref() != problem {
        let (host, port, group) = (&options.host, options.port, &options.group);
        if let Some(reason) = problem {
            tracing::warn!(
                host,
                port,
                group,
                reason,
                "gcache is unavailable, so all reads go to the database"
            );
        } else {
            tracing::info!(host, port, group, "gcache is available");
        }
        *known = problem.cloned();
    }
    state.metrics.cache_up.set(u8::from(problem.is_none()));
}

/// Sends the usage since the last report, and returns its size. A report that fails is lost.
pub(super) async fn report(worker: &Worker, logged: &mut BTreeSet<Cause>) -> usize {
    let Some(cache) = &worker.cache else {
        return 0;
    };
    let usage = Usage::take(&worker.state.locals, &worker.state.shared.shapes);
    // A pipeline is no fault, and many drivers send one now and then. A slow load is logged with its statement.
    let is_logged = |(name, _): &&Cause| !["pipeline", SLOW_LOAD].contains(name);
    for cause in usage.causes.keys().filter(is_logged) {
        let bypass = Bypass {
            name: cause.0.to_owned(),
            arguments: cause.1.clone(),
            count: 1,
        };
        if logged.len() < MAX_LOGGED_CAUSES
            && logged.insert(cause.clone())
            && let Some([cause, remedy]) = bypass.explain()
        {
            tracing::warn!(cause, remedy, "a connection bypasses gcache");
        }
    }
    let reports = usage.reports();
    for report in &reports {
        let request = command(&["GCACHE.REPORT", &cache.options.group, report]);
        if !matches!(
            timeout(POLL_INTERVAL, cache.call(&request)).await,
            Ok(Ok(_))
        ) {
            break;
        }
    }
    reports.iter().map(String::len).sum()
}

/// Asks whether gcache has a statement. The first time, the repeated question lets gcache learn it.
pub(super) async fn offer(worker: Arc<Worker>, offer: Offer) {
    let Some(cache) = &worker.cache else {
        return;
    };
    let mut pause = FIRST_OFFER_PAUSE;
    // gcache learns a statement at its second sighting.
    for attempt in 0.. {
        let Ok(reply) = cache.probe(&offer.lookup).await else {
            return;
        };
        if reply.status.is_some() {
            (worker.state.shared.shapes).update(&offer.read, |it| it.is_matched = true);
            return;
        }
        if attempt > 0 {
            if !offer.is_first || pause > OFFER_INTERVAL {
                return;
            }
            sleep(pause).await;
            pause = pause * 3 / 2;
        }
    }
}

/// Counts the result of a comparison, and logs the first mismatch of each statement.
pub(super) async fn compare(worker: Arc<Worker>, comparison: Box<Comparison>) {
    let Some(cache) = &worker.cache else {
        return;
    };
    let verdict = match comparison.verdict() {
        Some(verdict) => verdict,
        None => match cache.look_up(&comparison.lookup).await {
            Ok(Some(again)) => comparison.explain(&again),
            _ => Verdict::Raced,
        },
    };
    let (shapes, read) = (&worker.state.shared.shapes, &comparison.read);
    let is_first = verdict == Verdict::Mismatch
        && !shapes.update(read, |it| {
            std::mem::replace(&mut it.has_logged_mismatch, true)
        });
    count_comparison(
        &worker.state,
        verdict,
        is_first.then(|| reported_sql(read.text())),
    );
}

/// `sql` is that of a statement's first mismatch.
pub(super) fn count_comparison(state: &State, verdict: Verdict, sql: Option<String>) {
    state.metrics.comparisons[verdict as usize].increment(1);
    if let Some(sql) = sql {
        tracing::warn!(sql, "gcache's result differs from the database's");
    }
}
