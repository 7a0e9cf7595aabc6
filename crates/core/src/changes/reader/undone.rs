//! Finds the objects whose change no fingerprint check can be trusted to have seen. Pure.
//!
//! A result that is loaded between a migration and its reversal, such as attaching and detaching a partition, is wrong
//! although the catalog is as before. The objects that a migration alters are therefore doubted, unless a check has
//! ended before the next migration commits.

use std::collections::BTreeSet;

use crate::changes::Lsn;

/// How far the last migration's check has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unchecked,
    Checking,
    Checked,
    Probing,
    /// The check has seen no commit after this LSN.
    EndedBefore(Lsn),
}

/// The last migration of the stream.
#[derive(Debug, Default)]
pub(super) struct LastMigration {
    altered: BTreeSet<u32>,
    stage: Stage,
}

impl LastMigration {
    /// Replaces it with one whose commit ends at `end`. Returns the objects that this one may have changed back.
    pub(super) fn replace(&mut self, altered: BTreeSet<u32>, end: Lsn) -> BTreeSet<u32> {
        let stage = Stage::Unchecked;
        let former = std::mem::replace(self, Self { altered, stage });
        match former.stage {
            Stage::EndedBefore(lsn) if lsn < end => BTreeSet::new(),
            _ => former.altered,
        }
    }

    /// A check has started while the migration is visible.
    pub(super) fn check_started(&mut self) {
        if !self.altered.is_empty() {
            self.advance(Stage::Unchecked, Stage::Checking);
        }
    }

    pub(super) fn check_finished(&mut self, is_ok: bool) {
        let next = if is_ok {
            Stage::Checked
        } else {
            Stage::Unchecked
        };
        self.advance(Stage::Checking, next);
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.stage == Stage::Checked
    }

    pub(super) fn probe_started(&mut self) {
        self.advance(Stage::Checked, Stage::Probing);
    }

    pub(super) fn probed(&mut self, insert: Lsn) {
        self.advance(Stage::Probing, Stage::EndedBefore(insert));
    }

    fn advance(&mut self, from: Stage, to: Stage) {
        if self.stage == from {
            self.stage = to;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_doubted_unless_their_check_ended_before_the_next_migration() {
        let steps: [fn(&mut LastMigration); 4] = [
            LastMigration::check_started,
            |it| it.check_finished(true),
            LastMigration::probe_started,
            |it| it.probed(Lsn(20)),
        ];
        for omitted in 0..=steps.len() {
            for end in [20, 21] {
                let mut last = LastMigration::default();
                assert_eq!(last.replace([7].into(), Lsn(10)), [].into());
                for (_, step) in steps.iter().enumerate().filter(|(at, _)| *at != omitted) {
                    step(&mut last);
                }
                let is_trusted = omitted == steps.len() && end == 21;
                assert_eq!(last.replace([8].into(), Lsn(end)).contains(&7), !is_trusted);
            }
        }
    }
}
