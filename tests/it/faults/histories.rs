//! Thousands of histories: rows are updated, deleted and reset while members join, leave, die and freeze, and links
//! fail in one or both directions. No read fails or returns a version older than an acknowledged one. A read that
//! follows a `DEL` in one RESP pipeline never returns the old row.
//!
//! One of the two groups has the near cache: with one copy the group that is reset, with two the one with deletes.
//!
//! `GCACHE_HISTORIES` sets the number of histories to verify. Rounds of all faults repeat until it is reached.

use std::net::Ipv4Addr;

use gcache_core::topology::model::member::MemberStatus::{Down, Up};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::members::{has_status, owns_partitions};
use crate::harness::fronted::server;
use crate::harness::versions::{RESET_GROUP, Versions, rows, show};
use crate::testkit::builder::Builder;
use crate::testkit::network::HUB;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::resp;
use crate::testkit::rows::group;

/// The default number of histories to verify.
const HISTORIES: u64 = 1_000;

/// The minimum number of histories verified during each kind of event.
const EACH_MIN: u64 = 50;

/// The minimum number of reset histories in one round.
const RESETS_MIN: u64 = 50;

/// Reads that each frontend must serve from its near cache in one round.
const LOCAL_HITS_MIN: u64 = 50;

/// The initial number of nodes. One more joins and leaves.
const NODES: usize = 3;

/// The number of changes to every row before and after each event.
const CHANGES: u64 = 4;

/// The events of a round, in order.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Happening {
    Join,
    Leave,
    /// A member dies while partitions move to it.
    KilledNewcomer,
    Freeze(usize),
    /// A member receives no packets.
    Deaf(usize),
    /// A member's outgoing packets are dropped.
    Mute(usize),
    /// Packets are dropped in both directions.
    CutOff(usize),
    Killed(usize),
}

use Happening::{CutOff, Deaf, Freeze, Join, Killed, KilledNewcomer, Leave, Mute};

/// A failed-over node owns nothing for about ten seconds, so each fault targets a different node.
const ROUND: [Happening; 8] = [
    Join,
    Leave,
    KilledNewcomer,
    Freeze(1),
    Deaf(2),
    Mute(0),
    CutOff(1),
    Killed(2),
];

/// Nodes and frontends on separate hosts, with a PostgreSQL server that all can reach.
struct Stage {
    grown: Processes,
    versions: Versions,
    _postgres: Postgres,
    _folder: TempDir,
}

impl Stage {
    /// Starts a cluster whose groups have this many copies.
    async fn set(copies: u8) -> Self {
        let mut grown = Builder::apart(NODES + 1, 2).build();
        let (folder, postgres) = server(&rows(), &["listen_addresses=*"], None);
        grown.origin = postgres.url().replace("127.0.0.1", &HUB.to_string());
        for node in 0..NODES {
            grown.run(node);
        }
        grown.set_frontends.push(resp::ENABLE.into());
        for _ in 0..2 {
            grown.front();
        }
        grown.complete(NODES).await;
        let more = format!("ttl = '60s'\ncopies = {copies}");
        let near = if copies == 1 { RESET_GROUP } else { "scores" };
        let both = ["scores", RESET_GROUP]
            .map(|name| group(name, &format!("{more}\nnear_cache = {}", name == near)));
        grown.apply(&both.concat()).await;
        for frontend in 0..2 {
            grown.ready(frontend).await;
        }
        let frontends = [grown.http(0), grown.http(1)];
        let versions = Versions::with_resets(postgres.url(), &frontends, grown.operator());
        let versions = versions.with_resp(&grown);
        Self {
            grown,
            versions,
            _postgres: postgres,
            _folder: folder,
        }
    }

    /// Runs one event, with changes to all rows before, during and after it.
    async fn happens(&mut self, happening: Happening) {
        match happening {
            Join => {
                self.grown.run(NODES);
                owns_partitions(&self.grown, NODES).await;
            }
            Leave => {
                self.grown.stop(NODES).await;
            }
            KilledNewcomer => {
                self.grown.run(NODES);
                has_status(&self.grown, NODES, Up).await;
                self.grown.kill(&[NODES]);
                has_status(&self.grown, NODES, Down).await;
            }
            Freeze(node) => {
                owns_partitions(&self.grown, node).await;
                self.signal(node, Signal::SIGSTOP);
                has_status(&self.grown, node, Down).await;
                self.versions.go_on_for(CHANGES).await;
                self.signal(node, Signal::SIGCONT);
                has_status(&self.grown, node, Up).await;
            }
            Killed(node) => {
                owns_partitions(&self.grown, node).await;
                self.grown.kill(&[node]);
                has_status(&self.grown, node, Down).await;
                self.versions.go_on_for(CHANGES).await;
                self.grown.run(node);
                has_status(&self.grown, node, Up).await;
            }
            Deaf(node) | Mute(node) | CutOff(node) => self.is_cut(happening, node).await,
        }
        self.versions.go_on_for(CHANGES).await;
    }

    /// Isolates a node until it is failed over. One frontend reaches every node; the other reaches only that node, and
    /// keeps treating it as an owner.
    async fn is_cut(&self, how: Happening, node: usize) {
        owns_partitions(&self.grown, node).await;
        let network = self.grown.network();
        let own = [self.grown.hosts[node]];
        let others: Vec<Ipv4Addr> = self
            .grown
            .hosts
            .iter()
            .copied()
            .filter(|host| *host != own[0])
            .collect();
        match how {
            Deaf(_) => network.cut_one_way(&others, &own),
            Mute(_) => network.cut_one_way(&own, &others),
            _ => network.cut(&own, &others),
        }
        network.cut(&[network.frontend(1)], &others);
        self.grown.tells(node, "isolated").await;
        has_status(&self.grown, node, Down).await;
        self.versions.go_on_for(CHANGES).await;
        network.heal();
        self.versions.healed();
        has_status(&self.grown, node, Up).await;
    }

    /// The near-cache hits of each frontend so far.
    fn local_hits(&self) -> [u64; 2] {
        [0, 1].map(|frontend| self.versions.detailed(frontend, "hot"))
    }

    fn signal(&self, node: usize, signal: Signal) {
        let process = self.grown.process(node);
        process.signal(signal);
    }
}

#[tokio::test]
async fn thousands_of_histories_satisfy_the_guarantees_under_all_faults() {
    keep_what_was_promised(1).await;
}

#[tokio::test]
async fn thousands_of_histories_with_two_copies_satisfy_the_guarantees_too() {
    keep_what_was_promised(2).await;
}

async fn keep_what_was_promised(copies: u8) {
    let goal = std::env::var("GCACHE_HISTORIES").ok();
    let goal = goal.map_or(HISTORIES, |goal| {
        goal.parse().expect("GCACHE_HISTORIES is a number")
    });
    let mut stage = Stage::set(copies).await;
    stage.versions.go_on_for(CHANGES).await;
    let mut told = Vec::new();
    while stage.versions.verified().iter().sum::<u64>() < goal || told.is_empty() {
        let resets = stage.versions.verified()[1];
        let local_hits = stage.local_hits();
        for happening in ROUND {
            let before: u64 = stage.versions.verified().iter().sum();
            let pipelined = stage.versions.pipelined();
            stage.happens(happening).await;
            assert!(
                stage.versions.pipelined() > pipelined,
                "no pipeline was verified in {happening:?}"
            );
            let verified = stage.versions.verified().iter().sum::<u64>() - before;
            assert!(
                verified >= EACH_MIN,
                "{verified} histories in {happening:?}"
            );
            told.push((happening, verified));
        }
        let resets = stage.versions.verified()[1] - resets;
        assert!(
            resets >= RESETS_MIN,
            "{resets} histories of resets; {told:?}"
        );
        for (before, after) in local_hits.into_iter().zip(stage.local_hits()) {
            let hits = after - before;
            assert!(hits >= LOCAL_HITS_MIN, "{hits} near-cache hits; {told:?}");
        }
    }
    show(&format!("{told:?}"));
    stage.versions.assert_kept().await;
}
