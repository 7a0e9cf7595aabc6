//! Data-driven autopilot tests.
//!
//! Each file in tests/data/autopilot has input lines, a `---` separator, and the steps that the autopilot takes until
//! it converges. `GCACHE_BLESS=1` regenerates the steps. The input lines are:
//!
//! - `leader ID`, `voters 3|5` (target count), `members COUNT` (by default up, responsive and caught-up learners in one
//!   zone), `unassigned` (the bootstrap node still owns all partitions), `failed-over MS` (time since the last
//!   failover), `paused` (the ring is paused);
//! - `member IDS OPTION…` with any of `zone=Z`, `voter`, `none` (not in the Raft configuration), `joining`, `leaving`,
//!   `left` (was leaving before it went down), `down`, `back` (is renewing again), `replaced`, `leaves-on-term`,
//!   `unlisted`, `votes-last`, `lag=ENTRIES`, `heard=TICKS` (time since last contact), `never` (no contact), `snapshot`
//!   (in the snapshot or probe state), `stable=MS` (time caught up; default 60000).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use super::*;
use crate::topology::commands::Joiner;
use crate::topology::connections::Connections;
use crate::topology::fixtures::named;
use crate::topology::leader::inputs::{LastRenewals, MemberTimes, TermObservations};
use crate::topology::lease::Renewal;
use crate::topology::model::member::Zone;
use crate::topology::model::quorum::{Progress, Quorum};
use crate::topology::moves::{MoveReport, MoveTracker};
use crate::topology::state::State;
use gcache_types::ids::{ClusterId, Epoch, Incarnation, Millis, NodeId};

/// A case that needs more steps than this is assumed not to converge.
const MAX_STEPS: usize = 20;

const LAST_INDEX: u64 = 10_000;
const NOW: Millis = Millis(1_000_000);

/// The parsed input of a test file.
struct Case {
    leader: NodeId,
    target_voters: usize,
    state: State,
    progress: Vec<Progress>,
    last_renewals: LastRenewals,
    caught_up: MemberTimes,
    unlisted: BTreeSet<NodeId>,
    failed_over: Option<Millis>,
}

/// The options of a `member` line.
#[derive(Clone)]
struct MemberOptions(BTreeMap<String, String>);

impl MemberOptions {
    fn has(&self, option: &str) -> bool {
        self.0.contains_key(option)
    }

    fn text(&self, option: &str, default: &str) -> String {
        self.0
            .get(option)
            .map_or(default, String::as_str)
            .to_owned()
    }

    fn number(&self, option: &str, default: u64) -> u64 {
        let text = self.0.get(option);
        text.map_or(default, |text| text.parse().expect("a number"))
    }
}

fn joiner(id: u64, options: &MemberOptions) -> Joiner {
    Joiner {
        zone: Zone::new(options.text("zone", "a")),
        leaves_on_term: options.has("leaves-on-term"),
        votes_last: options.has("votes-last"),
        ..named(&format!("n{id}"))
    }
}

/// Parses the input section of a test file.
fn case(text: &str) -> Case {
    let mut members: Vec<MemberOptions> = Vec::new();
    let (mut leader, mut target_voters, mut failed_over, mut is_assigned) =
        (NodeId(1), 3, None, true);
    let mut is_paused = false;
    for line in text
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
    {
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        match keyword {
            "leader" => leader = NodeId(rest.parse().expect("an id")),
            "voters" => target_voters = rest.parse().expect("a number"),
            "members" => {
                let count = rest.parse().expect("a number");
                members = vec![MemberOptions(BTreeMap::new()); count];
            }
            "unassigned" => is_assigned = false,
            "paused" => is_paused = true,
            "failed-over" => failed_over = Some(Millis(NOW.0 - rest.parse::<u64>().expect("ms"))),
            "member" => {
                let mut options = rest.split(' ');
                let ids = options.next().expect("ids").split(',');
                let options: Vec<(String, String)> = options
                    .map(|option| option.split_once('=').unwrap_or((option, "")))
                    .map(|(option, value)| (option.to_owned(), value.to_owned()))
                    .collect();
                for id in ids {
                    let id: usize = id.parse().expect("an id");
                    members[id - 1].0.extend(options.iter().cloned());
                }
            }
            other => panic!("unknown keyword {other:?}"),
        }
    }
    let mut state = state(&members, is_assigned);
    let result = state.apply(&Command::SetPaused(is_paused));
    result.expect("a ring can be paused at any time");
    let mut case = Case {
        leader,
        target_voters,
        state,
        progress: Vec::new(),
        last_renewals: LastRenewals::new(),
        caught_up: MemberTimes::new(),
        unlisted: BTreeSet::new(),
        failed_over,
    };
    for (id, options) in (1..).zip(&members) {
        case.record_member(NodeId(id), options);
    }
    case
}

impl Case {
    /// Records the leader's non-replicated information about a member.
    fn record_member(&mut self, id: NodeId, options: &MemberOptions) {
        if !options.has("none") {
            self.progress.push(Progress {
                node: id,
                matched: LAST_INDEX - options.number("lag", 0),
                is_replicating: !options.has("snapshot"),
                silent_ticks: (!options.has("never")).then(|| options.number("heard", 1)),
            });
        }
        let stable_ms = options.number("stable", 60_000);
        self.caught_up.insert(id, Millis(NOW.0 - stable_ms));
        let record = self.state.member(id);
        let is_joining = record.is_some_and(|record| record.status == MemberStatus::Joining);
        if options.has("back") || is_joining {
            self.record_renewal(id);
        }
        if options.has("unlisted") {
            self.unlisted.insert(id);
        }
    }

    /// Records a renewal in which the member complies with its connection share.
    fn record_renewal(&mut self, id: NodeId) {
        let renewal = Renewal {
            member: id,
            incarnation: Incarnation(1),
            sent_at: NOW,
            epoch: self.state.epoch(),
            moves: MoveReport::default(),
            connections: Connections {
                keeps_to: self.state.epoch(),
                wanted: 1,
            },
        };
        self.last_renewals.insert(id, (renewal, NOW));
    }

    fn step(&self) -> Option<Step> {
        let next = decide(&AutopilotInputs {
            me: self.leader,
            state: &self.state,
            last_index: LAST_INDEX,
            progress: &self.progress,
            led_ticks: 10_000,
            noted: TermObservations {
                is_warm: true,
                voters: self.target_voters,
                caught_up: &self.caught_up,
                unlisted: &self.unlisted,
                heard: &self.last_renewals,
                settled: Epoch(1),
                now: NOW,
                failed_over: self.failed_over,
                is_shared_out: false,
            },
        });
        match next {
            Decision::Step(step) => Some(step),
            Decision::SharedOut | Decision::Wait => None,
        }
    }

    /// Completes all moves.
    fn complete_moves(&mut self) {
        let mut scheduler = MoveTracker::default();
        let _command = scheduler.next(Millis(0), &self.state, self.state.epoch());
        if let Some(command) = scheduler.next(NOW, &self.state, self.state.epoch()) {
            let result = self.state.apply(&command);
            result.expect("the leader proposes only valid commands");
        }
    }

    /// Applies a step as if it were committed, and returns its description.
    fn apply_step(&mut self, step: Step) -> String {
        match step {
            Step::Propose(command) => {
                let text = match &command {
                    Command::SetStatus(set) => format!("{} is {}", set.id, set.status),
                    Command::FailOver(fail_over) => format!("{} is failed over", fail_over.id),
                    Command::RemoveMember(id) => format!("{id} is removed"),
                    Command::Assign(_) => "partitions are shared out".into(),
                    Command::PrepareMoves(moves) => {
                        let count = moves.runs.iter().map(|run| run.count).sum::<u16>();
                        format!("{count} partitions move")
                    }
                    other => format!("{other:?}"),
                };
                self.state
                    .apply(&command)
                    .expect("the leader proposes only valid commands");
                self.complete_moves();
                text
            }
            Step::ChangeQuorum(change) => {
                assert!(self.state.may_change_quorum(&change).is_ok(), "{change:?}");
                let mut quorum = self.state.quorum().clone();
                let mut text = Vec::new();
                for (id, role) in change.changes {
                    quorum.voters.remove(&id);
                    quorum.learners.remove(&id);
                    text.push(match role {
                        QuorumRole::Voter => {
                            quorum.voters.insert(id);
                            format!("{id} votes")
                        }
                        QuorumRole::Learner => {
                            quorum.learners.insert(id);
                            format!("{id} listens")
                        }
                        QuorumRole::Removed => format!("{id} is in no quorum"),
                    });
                    let is_peer = self.progress.iter().any(|peer| peer.node == id);
                    if !is_peer && role == QuorumRole::Learner {
                        // The new learner catches up immediately.
                        self.progress.push(Progress {
                            node: id,
                            matched: LAST_INDEX,
                            is_replicating: true,
                            silent_ticks: Some(1),
                        });
                        self.record_renewal(id);
                    }
                }
                self.state.set_quorum(quorum);
                text.join(", ")
            }
            Step::HandOver(id) => {
                assert!(self.state.quorum().is_voter(id), "only voters lead");
                self.leader = id;
                format!("{id} leads")
            }
        }
    }

    /// Runs to convergence. Returns the steps, followed by each member's partition count.
    fn steps(mut self) -> String {
        let mut steps = String::new();
        for _ in 0..MAX_STEPS {
            let Some(step) = self.step() else {
                let owned = self.state.members().map(|member| {
                    format!("{} {}", member.id, self.state.table().owned_by(member.id))
                });
                let owned: Vec<_> = owned.collect();
                let _infallible = writeln!(steps, "owned: {}", owned.join(", "));
                return steps;
            };
            let step = self.apply_step(step);
            let _infallible = writeln!(steps, "{step}");
        }
        panic!("more than {MAX_STEPS} steps: {steps}");
    }
}

fn state(members: &[MemberOptions], is_assigned: bool) -> State {
    let mut state = State::founded(ClusterId(1), joiner(1, &members[0]));
    let apply = |state: &mut State, command: Command| {
        state
            .apply(&command)
            .expect("a case describes a possible state");
    };
    let status = |id, status| {
        Command::SetStatus(SetStatus {
            id,
            status,
            incarnation: Incarnation(1),
        })
    };
    for (id, options) in (1..).zip(members) {
        if id > 1 {
            apply(&mut state, Command::Join(joiner(id, options)));
        }
        if !options.has("joining") {
            apply(&mut state, status(NodeId(id), MemberStatus::Up));
        }
    }
    if is_assigned && let Some(assign) = state.plan_assign() {
        apply(&mut state, assign);
    }
    let mut quorum = Quorum::default();
    for (id, options) in (1..).map(NodeId).zip(members) {
        if options.has("leaving") || options.has("left") {
            apply(&mut state, status(id, MemberStatus::Leaving));
        }
        if options.has("down") {
            let fail_over = state.plan_fail_over(id).expect("the member was up");
            apply(&mut state, fail_over);
        }
        if options.has("replaced") {
            apply(&mut state, Command::Join(joiner(id.0, options)));
        }
        match (options.has("voter"), options.has("none")) {
            (true, _) => quorum.voters.insert(id),
            (false, true) => false,
            (false, false) => quorum.learners.insert(id),
        };
    }
    state.set_quorum(quorum);
    state
}

#[test]
fn each_case_produces_the_steps_in_its_file() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/autopilot");
    let mut count = 0;
    for file in std::fs::read_dir(&directory).expect("the test data directory exists") {
        let path = file.expect("a file").path();
        let text = std::fs::read_to_string(&path).expect("a case is text");
        let (input, expected) = text.split_once("---\n").unwrap_or((&text, ""));
        let actual = case(input).steps();
        if std::env::var_os("GCACHE_BLESS").is_some() {
            let blessed = format!("{}---\n{actual}", input.trim_end().to_owned() + "\n");
            std::fs::write(&path, blessed).expect("the case is writable");
        } else {
            assert_eq!(actual, expected, "{}", path.display());
        }
        count += 1;
    }
    assert!(count >= 20, "{count} cases");
}
