//! Histories in which the group lists one statement, and learns the others beside a flood of shapes that nobody reads.
//!
//! The learner is the production code. `LearnStatements` is private, so this file models it. At the start of a history,
//! the group lists its statements, until an upgrade to `learn` changes the definition.

use std::collections::BTreeMap;
use std::rc::Rc;

use gcache_sql::learning::learner::{Candidate, Learner, Size, Update};

use super::name;
use crate::changes::bugs::Bug;
use crate::changes::database::Source;
use crate::changes::driver::Session;
use crate::changes::world::{Counts, LOAD_ENDS, World};
use crate::queue::{MILLISECOND, Micros, SECOND};

const CAPACITY: usize = 5;

const ONE: Size = Size {
    statements: 1,
    sql_bytes: 0,
    derivation_bytes: 0,
};

/// A second of a history is 20 minutes for the learner, so that statements become idle.
const SPEEDUP: u64 = 1_200;

/// A statement that the reader knows to have been read within this time is in use.
const IN_USE: Micros = 2 * SECOND;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 7] = [
    "read before the upgrade",
    "learned statement",
    "read of a learned statement",
    "learned statement restored",
    "replaced statement",
    "refused update",
    "withdrawal",
];

/// The learning state of one reader.
#[derive(Default)]
pub(in crate::changes) struct Learning {
    learner: Learner,
    is_committing: bool,
    read_at: BTreeMap<&'static str, Micros>,
}

fn learner_time(now: Micros) -> u64 {
    now / MILLISECOND * SPEEDUP
}

impl World {
    /// Replaces the listed statements with `learn` at a random time.
    pub(in crate::changes) fn plan_upgrade(&mut self) {
        let at = self.dice.within(0..LOAD_ENDS / 3);
        self.later(at, |world| {
            let published = &mut world.head.published;
            (published.learns, published.definition) = (true, published.definition + 1);
            Rc::make_mut(&mut published.admissions).retain(|it| it == name(Source::Accounts));
            world.statements.warm.clear();
            world.raise_epoch();
        });
    }

    /// Reports a frontend's read to the reader in its view, which is that of `node`.
    pub(in crate::changes) fn report_read(&mut self, node: usize, source: Source) {
        let applied = &self.nodes[node].applied;
        let (term, is_known) = (applied.view.changes().term, applied.published.lists(source));
        if !applied.published.learns {
            return self.count("read before the upgrade");
        }
        if applied.published.admission(source).is_some() && source != Source::Accounts {
            self.count("read of a learned statement");
        }
        // The flood begins once the client's own statements are learned.
        let is_complete = Source::ALL
            .iter()
            .all(|it| self.head.published.lists(*it) || !self.head.published.allows(*it));
        let junk = (is_complete && self.dice.chance(50))
            .then(|| format!("junk{}", self.dice.within(0..1_000)));
        let delay = self.latency();
        self.on_reader(term, delay, move |world, session| {
            let (learning, now) = (&mut session.learning, learner_time(world.now()));
            if is_known {
                learning.learner.record_read(name(source), now);
                learning.read_at.insert(name(source), world.now());
            }
            let is_wanted = !is_known && world.nodes[session.node].applied.published.allows(source);
            for offered in junk
                .into_iter()
                .chain(is_wanted.then(|| name(source).to_owned()))
            {
                learning
                    .learner
                    .offer(Candidate(vec![(offered, String::new())]), now);
            }
            world.learn(session);
        });
    }

    /// Takes a step of the learner, if the group has started and no update is being committed.
    fn learn(&mut self, session: &mut Session) {
        let (published, learning) = (
            &self.nodes[session.node].applied.published,
            &mut session.learning,
        );
        if session.admitter.is_none() || learning.is_committing || !published.learns {
            return;
        }
        let (now, definition, term) =
            (learner_time(self.now()), published.definition, session.term);
        learning.learner.define(definition);
        learning
            .learner
            .track(published.learned.iter().map(|it| (it.clone(), ONE)), now);
        let free = Size {
            statements: CAPACITY.saturating_sub(published.learned.len()),
            ..ONE
        };
        let accepted = learning
            .learner
            .take_batch(free, now)
            .into_iter()
            // The analysis applies the current definition, whichever the offer saw.
            .filter(|it| {
                it.name() != name(Source::NewAccounts) || published.allows(Source::NewAccounts)
            })
            .map(|mut it| (it.0.remove(0), ONE));
        let update = learning.learner.plan(accepted.collect(), free, now);
        let is_used = |name: &String| {
            learning
                .read_at
                .get(&**name)
                .is_some_and(|at| self.now() < at + IN_USE)
        };
        if let Some(name) = update
            .removed
            .iter()
            .find(|it| is_used(it) && published.learned.contains(*it))
        {
            let text = format!("{name} is displaced while it is in use");
            self.oracle.violation.get_or_insert(text);
        }
        if update != Update::default() {
            learning.is_committing = true;
            let delay = self.dice.within(1..300) * MILLISECOND;
            self.later(delay, move |world| {
                world.commit_update(term, definition, update);
                world.finish_update(term, world.state.epoch());
            });
        }
    }

    /// Lets the reader continue once it has applied `epoch`.
    fn finish_update(&mut self, term: u64, epoch: gcache_types::ids::Epoch) {
        self.on_reader(term, MILLISECOND, move |world, session| {
            if world.nodes[session.node].applied.view.epoch() < epoch {
                return world.finish_update(term, epoch);
            }
            session.learning.is_committing = false;
            world.admit(session);
        });
    }

    fn commit_update(&mut self, term: u64, definition: u64, update: Update) {
        let is_current =
            (term, definition) == (self.state.changes().term, self.head.published.definition);
        if !is_current && !self.has(Bug::UpdateOfOtherDefinition) {
            return self.count("refused update");
        }
        for removed in &update.removed {
            self.count("replaced statement");
            self.head.published.learned.remove(removed);
            self.statements.warm.clear();
        }
        for (added, _) in update.added {
            self.count("learned statement");
            self.head.published.learned.insert(added);
        }
        let published = &self.head.published;
        if published.learned.len() > CAPACITY
            || published.lists(Source::NewAccounts) && !published.allows(Source::NewAccounts)
        {
            self.oracle
                .violation
                .get_or_insert("the group has a forbidden statement".to_owned());
        }
        self.raise_epoch();
    }
}

/// Runs one history. Returns what happened in it, or the first violation.
pub(in crate::changes) fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::with_learning(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

#[test]
fn no_history_of_learning_violates_a_guarantee() {
    crate::changes::assert_no_violation(run, super::HISTORIES, &EXPECTED);
}
