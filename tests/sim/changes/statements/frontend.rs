//! A frontend's read of a statement: its versions in parallel, then the result under their digest.

use gcache_core::changes::After;
use gcache_sql::model::versions::Versions;
use gcache_types::ids::Epoch;

use super::{VERSION_ROWS, derivation, version_key};
use crate::changes::bugs::Bug;
use crate::changes::database::Source;
use crate::changes::oracle::Expectation;
use crate::changes::reads::{Client, Key, Payload};
use crate::changes::store::Fill;
use crate::changes::world::{NODES, World};

/// The marks of a response, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    None,
    Standby,
    Behind,
}

#[derive(Clone, Copy)]
pub(super) struct Response {
    pub(super) payload: Payload,
    pub(super) mark: Mark,
    pub(super) is_hit: bool,
}

/// The purpose of one lookup within a read.
#[derive(Clone, Copy)]
pub(in crate::changes) struct Step {
    read: usize,
    pub(super) request: Key,
    /// According to the frontend's view.
    pub(super) derivation: Source,
    /// The ID of its admission, or 0.
    id: u64,
    pub(super) target: Target,
    /// Set for a result.
    pub(super) digest: Option<u128>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The version of the dependency with this index.
    Version(usize),
    Result {
        has_behind_version: bool,
    },
}

pub(super) struct StatementRead {
    after: Option<After>,
    /// That of the frontend's view.
    epoch: Epoch,
    expected: Expectation,
    /// By dependency. `None` if the node has no stored version to offer.
    responses: Vec<Option<Response>>,
    outstanding: usize,
    versions: Versions,
    /// The worst mark of the versions.
    mark: Mark,
    fill: Option<Fill>,
}

impl World {
    pub(in crate::changes) fn read_statement(
        &mut self,
        request: Key,
        after: Option<After>,
        expected: Expectation,
    ) {
        self.read_source(request, after, expected, None);
    }

    /// Reads a random statement, or the one whose result a hook will store.
    pub(in crate::changes) fn read_source(
        &mut self,
        request: Key,
        after: Option<After>,
        expected: Expectation,
        fill: Option<(Source, Fill)>,
    ) {
        if after.is_some() && self.now() < self.statements.tokens_paused_until {
            return;
        }
        // A frontend gets its view from any node.
        let node = self.dice.within(0..NODES as u64) as usize;
        let Some(mut derivation) = derivation(&self.nodes[node].applied, request.group) else {
            return self.count("uncached read");
        };
        let epoch = self.nodes[node].applied.view.epoch();
        if fill.as_ref().is_some_and(|it| epoch.0 < it.1.epoch) && !self.has(Bug::FillFromOlderView)
        {
            return self.count("uncached read");
        }
        let mut admission = None;
        if self.statements.has_admissions {
            let chosen = fill.as_ref().map(|(source, _)| *source);
            derivation =
                chosen.unwrap_or_else(|| self.dice.pick(&Source::ALL).expect("a statement"));
            if self.statements.has_learning {
                self.report_read(node, derivation);
            }
            admission = self.nodes[node]
                .applied
                .published
                .admission(derivation)
                .cloned();
            if admission.is_none() {
                return self.check_reachable(request, derivation, false);
            }
        }
        let (read, tables) = (self.statements.reads.len(), derivation.tables());
        self.statements.reads.push(StatementRead {
            after,
            epoch,
            expected,
            responses: vec![None; tables.len()],
            outstanding: tables.len(),
            versions: Versions::default(),
            mark: Mark::None,
            fill: fill.map(|(_, fill)| fill),
        });
        let after = after.filter(|_| !self.has(Bug::VersionsWithoutToken));
        for (index, table) in tables.iter().enumerate() {
            let step = Step {
                read,
                request,
                derivation,
                id: admission.as_ref().map_or(0, |it| it.id),
                target: Target::Version(index),
                digest: None,
            };
            let key = Key {
                id: admission.as_ref().map_or(0, |it| it.dependencies[index]),
                ..version_key(request.group, *table, request.row)
            };
            self.fetch(step, key, after);
        }
    }

    /// Reads a version or a result, from the near cache or with failover.
    fn fetch(&mut self, step: Step, key: Key, after: Option<After>) {
        let (is_behind, local_hit) = match step.target {
            Target::Version(_) if after.is_some() => (false, "near-cache token version"),
            Target::Version(_) => (false, "near-cache version"),
            Target::Result { has_behind_version } => (has_behind_version, "near-cache result"),
        };
        let epoch = self.statements.reads[step.read].epoch;
        // The other reads come from frontends without a near cache.
        if !is_behind
            && self.dice.chance(500)
            && let Some(payload) = self.find_in_near_cache((key, step.digest), epoch, after)
        {
            self.count(local_hit);
            let response = Response {
                payload,
                mark: Mark::None,
                is_hit: true,
            };
            return self.receive(step, Some(response));
        }
        let mut node = self.head.owner(key.partition());
        let is_down = !self.nodes[node].is_running
            || self.nodes[node].frozen_until > self.now()
            || self.statements.avoided_until[node] > self.now();
        if is_down || self.statements.quiet_from.is_none() && self.dice.chance(20) {
            node = (node + 1) % NODES;
        }
        let client = Client {
            key,
            after,
            expected: self.statements.reads[step.read].expected,
            is_behind: false,
            step: Some(step),
        };
        let delay = self.latency();
        self.on_node(node, delay, move |world| {
            world.serve_step(node, client, step)
        });
    }

    /// Sends a node's response. After `None` the read queries the primary on its own, which cannot be stale.
    pub(super) fn respond(&mut self, step: Step, response: Option<Response>) {
        let delay = self.latency();
        self.later(delay, move |world| world.receive(step, response));
    }

    fn receive(&mut self, step: Step, response: Option<Response>) {
        match (step.target, response) {
            (Target::Version(index), _) => {
                let read = &mut self.statements.reads[step.read];
                read.responses[index] = response;
                read.outstanding -= 1;
                if read.outstanding == 0 {
                    self.fetch_result(step);
                }
            }
            (Target::Result { .. }, Some(response)) => self.finish_read(step, response),
            (Target::Result { .. }, None) => self.count("uncached read"),
        }
    }

    fn fetch_result(&mut self, step: Step) {
        let read = &mut self.statements.reads[step.read];
        let Some(responses) = read.responses.drain(..).collect::<Option<Vec<_>>>() else {
            return self.count("uncached read");
        };
        for (index, Response { payload, mark, .. }) in responses.into_iter().enumerate() {
            let Payload::Version(version) = payload else {
                unreachable!("a version key holds a version");
            };
            if (self.bug, index) != (Some(Bug::IncompleteDigest), 2) {
                read.versions.add(version);
            }
            match (self.bug, mark) {
                (Some(Bug::BehindVersionUnmarked), Mark::Behind)
                | (Some(Bug::StandbyVersionUnmarked), Mark::Standby) => {}
                _ => read.mark = read.mark.max(mark),
            }
        }
        let (row, digest) = (
            VERSION_ROWS + step.request.row,
            Some(read.versions.digest()),
        );
        let target = Target::Result {
            has_behind_version: read.mark == Mark::Behind,
        };
        let after = read
            .after
            .filter(|_| self.bug != Some(Bug::ResultWithoutToken));
        self.fetch(
            Step {
                target,
                digest,
                ..step
            },
            Key {
                row,
                id: step.id,
                ..step.request
            },
            after,
        );
    }

    fn finish_read(&mut self, step: Step, response: Response) {
        let Payload::Result { header, value, .. } = response.payload else {
            unreachable!("a result key holds a result");
        };
        let read = &self.statements.reads[step.read];
        let (expected, mark) = (read.expected, read.mark.max(response.mark));
        if mark != Mark::Behind && !read.versions.vouch_for(&header) && !self.has(Bug::NoVouching) {
            return self.count("unvouched result");
        }
        self.oracle.check(value, expected, mark != Mark::None);
        if let Some(fill) = self.statements.reads[step.read].fill.take() {
            self.count("fill from gcache");
            self.store_result(fill, value);
        }
        match (response.is_hit, mark, expected.rows_until) {
            (true, Mark::None, None) => self.count("plain result hit"),
            (true, Mark::None, Some(_)) => self.count("strict result hit"),
            (true, Mark::Behind, _) if !self.is_database_up() => {
                self.count("result hit without a database");
            }
            (_, Mark::Standby, _) => self.count("standby response"),
            _ => {}
        }
    }
}
