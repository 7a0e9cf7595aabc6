//! The paced clients of every group: readers, a writer, group resets and bursts of multi-gets.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::client::{Client, Frontend, Keys, Protocol, Target};
use super::cluster::MonitoredCluster;
use super::database::Writer;
use super::groups::FIRST_SLOW_KEY;
use super::logs;
use super::oracle::{Invalidation, Oracle};
use super::plan::{Calls, PLAIN_FRONTEND, Plan};
use super::report::Report;
use crate::testkit::builder::OPERATOR_BUNDLE;
use crate::testkit::processes::Operator;

/// The pause before an invalidation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Concurrent multi-gets in a burst. Their values total many times `frontend.max_unread`.
const BURST_REQUESTS: usize = 48;

/// The running clients. They stop when this is dropped.
pub(super) struct Workload(JoinSet<()>);

impl Workload {
    pub(super) fn start(plan: &Plan, cluster: &MonitoredCluster, report: &Arc<Report>) -> Self {
        let mut rng = Rng::with_seed(plan.seed);
        let mut tasks = JoinSet::new();
        let calls = plan.features.calls;
        for &group in &plan.groups {
            let target = Arc::new(Target {
                group,
                oracle: Mutex::new(Oracle::new(group)),
                report: Arc::clone(report),
            });
            let mut user = || User {
                target: Arc::clone(&target),
                frontends: cluster.frontends(),
                calls,
                rng: rng.fork(),
            };
            for index in 0..group.traffic.readers {
                tasks.spawn(user().read(index));
            }
            tasks.spawn(user().write(cluster.database.writer()));
            if let Some(interval) = group.traffic.reset_interval {
                let operator = cluster.grown.operator();
                tasks.spawn(user().reset(interval, cluster.database.writer(), operator));
            }
            if let Some(interval) = group.traffic.burst_interval
                && calls != Calls::SingleKey
            {
                tasks.spawn(user().burst(interval));
            }
        }
        Self(tasks)
    }

    /// Stops the clients. Panics if one of them has panicked.
    pub(super) async fn stop(mut self) {
        self.0.abort_all();
        while let Some(ended) = self.0.join_next().await {
            assert!(
                ended.as_ref().is_err_and(|error| error.is_cancelled()),
                "a client ended: {ended:?}"
            );
        }
    }
}

/// The state of one client task.
struct User {
    target: Arc<Target>,
    frontends: Vec<Frontend>,
    calls: Calls,
    rng: Rng,
}

impl User {
    /// Reads random keys through one frontend, including a key that has no row.
    async fn read(mut self, index: usize) {
        let group = self.target.group;
        let mut client = self.client(index);
        loop {
            let keys = self.keys(group.rows + 1);
            for _ in 0..group.traffic.repeats {
                self.pause(group.traffic.read_interval).await;
                let failed = client.read(&keys, self.protocol()).await;
                self.target
                    .report
                    .count(|counts| counts.failed_reads += failed);
            }
        }
    }

    /// Updates rows and invalidates their keys until that is acknowledged, as an application does.
    async fn write(mut self, mut writer: Writer) {
        let group = self.target.group;
        let mut clients: Vec<_> = (0..self.frontends.len())
            .map(|index| self.client(index))
            .collect();
        loop {
            self.pause(group.traffic.write_interval).await;
            let mut keys = self.keys(group.rows);
            let version = self.commit(&mut writer, keys.as_slice()).await;
            let first = keys.as_slice()[0];
            let how = if self.rng.bool() {
                Invalidation::Delete
            } else {
                Invalidation::Expire
            };
            loop {
                let frontend = self.rng.usize(..clients.len());
                let pending = clients[frontend]
                    .invalidate(&keys, version, how, self.protocol())
                    .await;
                if pending.is_empty() {
                    break;
                }
                if let Keys::Multi(keys) = &mut keys {
                    *keys = pending;
                }
                self.target
                    .report
                    .count(|counts| counts.retried_invalidations += 1);
                sleep(RETRY_INTERVAL).await;
            }
            // Reading an expired key would replace its entry, which should also meet moves and failovers.
            if how == Invalidation::Delete {
                let frontend = self.rng.usize(..clients.len());
                let failed = clients[frontend]
                    .read(&Keys::Single(first), self.protocol())
                    .await;
                self.target
                    .report
                    .count(|counts| counts.failed_reads += failed);
            }
        }
    }

    /// Updates every row and resets the group until that is acknowledged.
    async fn reset(self, interval: Duration, mut writer: Writer, operator: Operator) {
        let Target {
            group,
            oracle,
            report,
        } = &*self.target;
        let keys: Vec<u32> = (0..group.rows).collect();
        let command = [
            "group",
            "reset",
            group.name,
            "--tls-bundle",
            OPERATOR_BUNDLE,
        ];
        loop {
            sleep(interval).await;
            let version = self.commit(&mut writer, &keys).await;
            loop {
                let operator = operator.clone();
                let output = spawn_blocking(move || operator.run(&command)).await;
                let output = output
                    .expect("the thread does not panic")
                    .expect("the executable was built");
                if let Some(violation) = logs::find_panic("group reset", &output.stderr) {
                    report.violation("log", violation);
                }
                if output.status.success() {
                    break;
                }
                report.count(|counts| counts.retried_invalidations += 1);
                sleep(RETRY_INTERVAL).await;
            }
            let at = report.clock.now();
            for &key in &keys {
                oracle
                    .lock()
                    .acknowledge(key, version, Invalidation::Reset, at);
            }
            report
                .count(|counts| *counts.invalidations.entry(Invalidation::Reset).or_default() += 1);
        }
    }

    /// Sends many multi-gets at once, each for every row and for one slow key that keeps the responses incomplete.
    async fn burst(self, interval: Duration) {
        let rows = self.target.group.rows;
        let frontends = [PLAIN_FRONTEND, PLAIN_FRONTEND, 0].into_iter().cycle();
        for (frontend, slow_key) in frontends.zip(FIRST_SLOW_KEY..) {
            sleep(interval).await;
            // Caches the rows.
            self.client(frontend)
                .read(&Keys::Multi((0..rows).collect()), Protocol::Http)
                .await;
            let keys = Keys::Multi((0..rows).chain([slow_key]).collect());
            let mut clients: Vec<_> = (0..BURST_REQUESTS).map(|_| self.client(frontend)).collect();
            let protocol = [Protocol::Http, Protocol::PlainResp][slow_key as usize % 2];
            join_all(
                clients
                    .iter_mut()
                    .map(|client| client.read(&keys, protocol)),
            )
            .await;
            self.target.report.count(|counts| counts.bursts += 1);
        }
    }

    /// Commits a new version of the rows, and returns it.
    async fn commit(&self, writer: &mut Writer, keys: &[u32]) -> u64 {
        let version = self.target.oracle.lock().begin_write(keys);
        writer
            .commit(&self.target.group.update(keys, version))
            .await;
        version
    }

    /// Picks the keys of a request from `0..end`. A multi-key request may repeat a key.
    fn keys(&mut self, end: u32) -> Keys {
        let is_multi = match self.calls {
            Calls::Mixed => self.rng.bool(),
            Calls::SingleKey => false,
            Calls::MultiKey => true,
        };
        if is_multi {
            let count = self.rng.usize(1..=self.target.group.traffic.batch);
            Keys::Multi((0..count).map(|_| self.rng.u32(..end)).collect())
        } else {
            Keys::Single(self.rng.u32(..end))
        }
    }

    /// Picks the protocol of a request: RESP for half of them.
    fn protocol(&mut self) -> Protocol {
        match self.rng.u8(..4) {
            0 => Protocol::Resp,
            1 => Protocol::PlainResp,
            _ => Protocol::Http,
        }
    }

    fn client(&self, index: usize) -> Client {
        Client::new(&self.target, self.frontends[index % self.frontends.len()])
    }

    /// Pauses for `mean` on average.
    async fn pause(&mut self, mean: Duration) {
        sleep(mean.mul_f64(0.5 + self.rng.f64())).await;
    }
}
