//! Collects the data for `gcache top`: the cluster state, the metrics of all processes, and hot keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use super::rates::rates;
use super::roster::{Roster, address};
use super::stats::Stats;
use crate::cli::cluster_client::Cluster;
use crate::cli::demand::Demand;
use crate::cli::failure::Failure;
use crate::cli::loadgen::experiment::LOADGEN;
use crate::cli::scrape::{Scrape, scrape};
use gcache_core::topology::state::State;
use gcache_rpc::control::process;
use gcache_runtime::task::{boxed_local, join_all};

/// The length of the hot key list. `gcache hotkeys` lists more.
const MAX_HOT_KEYS: u32 = 100;

/// Short, so that an unresponsive node does not stall the display.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(1);

/// The most requested keys, in the JSON format of `gcache hotkeys`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct HotKeys {
    pub(super) keys: Vec<Value>,
    /// Nodes that did not respond, whose keys are missing.
    pub(super) silent: Vec<String>,
}

/// Samples a cluster repeatedly.
pub(super) struct Sampler {
    cluster: Cluster,
    interval: Duration,
    /// The latest state that a node returned.
    state: State,
    roster: Roster,
    started_at: Instant,
    scraped_at: Instant,
    scrapes: Vec<Scrape>,
}

impl Sampler {
    /// Takes the first sample. Fails if no node responds.
    pub(super) async fn start(cluster: Cluster, interval: Duration) -> Result<Self, Failure> {
        let state = cluster.observe().await?.state;
        let mut sampler = Self {
            cluster,
            interval,
            state,
            roster: Roster::default(),
            started_at: Instant::now(),
            scraped_at: Instant::now(),
            scrapes: Vec::new(),
        };
        sampler.update_roster().await;
        sampler.scrape_all().await;
        Ok(sampler)
    }

    /// Returns when the next sample is due.
    pub(super) fn due(&self) -> Instant {
        self.scraped_at + self.interval
    }

    /// Returns the statistics since the previous sample, and the error if no node returned the cluster state. In that
    /// case, the processes in the existing roster are still scraped.
    pub(super) async fn sample(&mut self) -> (Stats, Option<String>) {
        let error = match self.fetch_state().await {
            Ok(state) => {
                self.state = state;
                self.update_roster().await;
                None
            }
            Err(failure) => Some(failure.text()),
        };
        let (since, before) = (self.scraped_at, std::mem::take(&mut self.scrapes));
        self.scrape_all().await;
        let rates = rates(&before, &self.scrapes, self.scraped_at - since);
        let groups: Vec<&str> = self
            .state
            .cache_groups()
            .map(|group| &*group.name)
            .collect();
        let stats = Stats::new(&self.roster.processes(), &rates, &groups);
        (stats, error)
    }

    /// Fetches the hot keys. Keys are user data, so they come from the gRPC port, which enforces mTLS if it is enabled.
    pub(super) async fn hot_keys(&self) -> Result<HotKeys, Failure> {
        let demand = Demand::collect(
            &self.cluster,
            self.state.clone(),
            None,
            MAX_HOT_KEYS,
            DEMAND_TIMEOUT,
        )
        .await?;
        Ok(HotKeys {
            keys: demand.hottest(MAX_HOT_KEYS),
            silent: demand.unreachable,
        })
    }

    /// Fetches the newest state without requiring a leader. Tries the known members first, because the seeds may have
    /// been replaced.
    async fn fetch_state(&self) -> Result<State, Failure> {
        let members = self.cluster.for_members(&self.state);
        if let Ok(state) = boxed_local(members.newest()).await {
            return Ok(state);
        }
        boxed_local(self.cluster.newest()).await
    }

    async fn update_roster(&mut self) {
        let reply = self.cluster.followers(&self.state).await;
        let members = self.state.members().map(process);
        let listed = members.chain(reply.followers).chain(reply.lost);
        let listed = listed.filter(|process| process.role != LOADGEN).collect();
        let leaving = self
            .state
            .members()
            .filter(|member| member.leaves_on_term && member.has_left);
        let stopped: Vec<_> = leaving.map(process).chain(reply.stopped).collect();
        self.roster
            .update(listed, &stopped, self.started_at.elapsed());
    }

    async fn scrape_all(&mut self) {
        // The nodes and the frontend of `gcache dev` share one admin port.
        let mut by_address = BTreeMap::new();
        for process in self.roster.processes() {
            by_address.insert(address(&process), process);
        }
        self.scraped_at = Instant::now();
        self.scrapes = join_all(by_address.into_values().map(scrape)).await;
        self.roster.record_responses(&self.scrapes);
    }
}
