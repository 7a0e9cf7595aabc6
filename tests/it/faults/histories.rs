//! Thousands of histories: rows change, are deleted and are reset, while members join, leave, die and freeze
//! and links carry in one direction or in none. Nobody is told less than what was acknowledged, and no read
//! fails. A read that follows a `DEL` in one RESP pipeline never returns the old row.
//!
//! One of the two groups has the near cache: with one copy the group that is reset, with two the one with deletes.
//!
//! `GCACHE_HISTORIES` says how many are to be verified: rounds of all faults go on until so many are.

use std::net::Ipv4Addr;

use gcache::topology::model::member::MemberStatus::{Down, Up};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::members::{has_status, owns_partitions};
use crate::harness::fronted::server;
use crate::harness::grown::Grown;
use crate::harness::setup::group;
use crate::harness::versions::{RESET_GROUP, Versions, rows};
use crate::testkit::network::HUB;
use crate::testkit::postgres::Postgres;
use crate::testkit::resp;

/// Histories to verify, where nobody says how many.
const HISTORIES: u64 = 1_000;

/// Histories that are verified at least while one kind of thing happens.
const EACH_MIN: u64 = 50;

/// Histories of resets that there are at least in one round.
const RESETS_MIN: u64 = 50;

/// Reads that each frontend must serve from its near cache in one round.
const LOCAL_HITS_MIN: u64 = 50;

/// Nodes that are there from the start. One more comes and goes.
const NODES: usize = 3;

/// Changes of every row before and after each thing that happens.
const CHANGES: u64 = 4;

/// What happens to the cluster, in the order of a round.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Happening {
    Join,
    Leave,
    /// A member dies while partitions move to it.
    KilledNewcomer,
    Freeze(usize),
    /// A member hears nobody.
    Deaf(usize),
    /// Nobody hears a member.
    Mute(usize),
    /// Neither.
    CutOff(usize),
    Killed(usize),
}

use Happening::{CutOff, Deaf, Freeze, Join, Killed, KilledNewcomer, Leave, Mute};

/// Whoever is failed over owns nothing for some ten seconds: so another one each time.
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

/// Nodes and frontends on hosts of their own, over a PostgreSQL that all reach.
struct Stage {
    grown: Grown,
    versions: Versions,
    _postgres: Postgres,
    _folder: TempDir,
}

impl Stage {
    /// With groups of so many copies.
    async fn set(copies: u8) -> Self {
        let mut grown = Grown::apart(NODES + 1, 2);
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

    /// Everything that happens, with changes of all rows before, meanwhile and after.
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

    /// Cuts a node off for as long as it takes to be failed over. One frontend reaches everybody; the other
    /// reaches that node alone, and goes on believing in it.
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
async fn thousands_of_histories_keep_what_was_promised_whatever_happens() {
    keep_what_was_promised(1).await;
}

#[tokio::test]
async fn thousands_of_histories_of_two_copies_keep_what_was_promised_too() {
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

#[expect(
    clippy::print_stderr,
    reason = "shown by the test runner with a failure, and by just histories"
)]
fn show(told: &str) {
    eprintln!("{told}");
}
