//! Histories in which one group lists each [`Source`] as a statement, and the reader admits them one by one.
//!
//! The roster is the production code, and `task` drives it. `ReviseStatements` is private, so this file models it.

pub(super) mod learning;
mod task;

use std::collections::BTreeSet;
use std::rc::Rc;

use gcache_sql::model::admission::{Admission, Admissions};

pub(super) use self::task::Admitter;
use super::bugs::Bug;
use super::database::Source;
use super::world::{Counts, World};

/// The default number of histories.
const HISTORIES: u64 = 200;

/// What a batch of histories must contain to prove anything.
const EXPECTED: [&str; 12] = [
    "plain result hit",
    "strict result hit",
    "near-cache version",
    "near-cache token version",
    "retained result",
    "other derivation",
    "dependency reset",
    "restored statement",
    "resumed statement",
    "awaited writer",
    "refused revision",
    "withdrawal",
];

/// The group's part of the replicated state.
#[derive(Clone, Default)]
pub(super) struct Published {
    pub(super) admissions: Rc<Admissions>,
    /// The term of the last revision that admitted a statement.
    pub(super) term: u64,
    /// Counts the definitions. Every second one lists or may learn [`Source::NewAccounts`].
    definition: u64,
    /// Whether the group lists only [`Source::Accounts`], and learns the others.
    learns: bool,
    learned: BTreeSet<String>,
}

fn name(source: Source) -> &'static str {
    ["accounts", "new_accounts", "balances", "orders"][source as usize]
}

impl Published {
    pub(super) fn admission(&self, source: Source) -> Option<&Admission> {
        self.admissions.get(name(source))
    }

    fn lists(&self, source: Source) -> bool {
        if self.learns && source != Source::Accounts {
            self.learned.contains(name(source))
        } else {
            self.allows(source)
        }
    }

    fn allows(&self, source: Source) -> bool {
        source != Source::NewAccounts || self.definition % 2 == 1
    }
}

impl World {
    /// Adds or removes one statement.
    pub(super) fn edit_statements(&mut self) {
        let published = &mut self.head.published;
        published.definition += 1;
        published.learned.remove(name(Source::NewAccounts));
        Rc::make_mut(&mut published.admissions).retain(|it| it != name(Source::NewAccounts));
        self.raise_epoch();
    }

    /// Commits a revision, unless the reader or the definition has changed. Returns whether it did.
    fn revise(&mut self, term: u64, definition: u64, admissions: Admissions) -> bool {
        if (term, definition) != (self.state.changes().term, self.head.published.definition) {
            self.count("refused revision");
            return false;
        }
        if !admissions.includes(&self.head.published.admissions) {
            self.count("withdrawal");
        }
        if admissions.extends(&self.head.published.admissions) && !self.has(Bug::RevisionKeepsTerm)
        {
            self.head.published.term = term;
        }
        self.head.published.admissions = Rc::new(admissions);
        self.raise_epoch();
        true
    }

    /// Checks that exactly the listed statements are admitted in the end.
    pub(super) fn check_admitted(&self) -> Result<(), String> {
        let published = &self.head.published;
        let is_wrong = |it: &Source| published.admission(*it).is_some() != published.lists(*it);
        match Source::ALL.into_iter().find(is_wrong) {
            Some(source) if self.statements.has_admissions => {
                Err(format!("the admission of {source:?} is wrong"))
            }
            _ => Ok(()),
        }
    }
}

/// Runs one history. Returns what happened in it, or the first violation.
pub(super) fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let result = World::with_admissions(seed, bug).run();
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

#[test]
fn no_history_of_admissions_violates_a_guarantee() {
    super::assert_no_violation(run, HISTORIES, &EXPECTED);
}
