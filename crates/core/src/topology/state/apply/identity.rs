//! Applies the commands that agree on the database identity. Pure.

use super::{changes, databases, groups};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{
    AdoptIdentity, Change, IdentityCommand, Observation, ReportIdentity,
};
use crate::topology::model::databases::History;
use crate::topology::model::identity::Report;
use crate::topology::state::State;

pub(super) fn apply(state: &mut State, command: &IdentityCommand) -> Result<Change, Refusal> {
    match command {
        IdentityCommand::Report(report) => record(state, report),
        IdentityCommand::Adopt(adoption) => adopt(state, adoption),
        IdentityCommand::Shutdown { reporter, known } => {
            state.require_member(*reporter)?;
            state.identity.shutdowns += u64::from(*known == state.identity.shutdowns);
            Ok(Change::Nothing)
        }
    }
}

fn record(state: &mut State, report: &ReportIdentity) -> Result<Change, Refusal> {
    let incarnation = report.incarnation;
    state.require_incarnation(report.reporter, incarnation)?;
    let (identity, members) = (&mut state.identity, &state.members);
    if report.round == identity.round {
        let reports = &mut identity.reports;
        reports.retain(|node, _| *node != report.reporter && members.contains_key(node));
        let stored = |finding| Report {
            incarnation,
            finding,
        };
        reports.extend((report.finding.clone()).map(|finding| (report.reporter, stored(finding))));
    }
    if report.resets_groups {
        return groups::reset_all(state);
    }
    Ok(Change::Nothing)
}

fn adopt(state: &mut State, adoption: &AdoptIdentity) -> Result<Change, Refusal> {
    let identity = &adoption.identity;
    if adoption.round != state.identity.round {
        return Err(Refusal::BadField {
            field: "round",
            found: adoption.round.to_string(),
            expects: "the current one, but the cluster has adopted a database since",
        });
    }
    let history = History {
        system_id: identity.system_id,
        timeline: identity.timeline(),
    };
    if state.databases.is_former(history) {
        return Err(Refusal::BadField {
            field: "timeline",
            found: history.timeline.to_string(),
            expects: "the database's highest timeline; see gcache cluster accept-restore",
        });
    }
    state.identity.begin_round(Some(identity.clone()));
    let (epoch, mut change) = (state.epoch, Change::Nothing);
    // Recording a new system identifier resets the groups by itself.
    let is_reset = history.system_id != 0 && state.databases.is_replaced_by(history.system_id);
    if history.system_id != 0 {
        let observation = Observation {
            reporter: adoption.reporter,
            history,
            restores: state.databases.restores,
            at_unix_ms: adoption.at_unix_ms,
        };
        change = databases::observe(state, &observation)?;
    }
    if adoption.resets_groups && !is_reset {
        // A command increments the epoch only once.
        state.epoch = epoch;
        changes::restart_all(state);
        return groups::reset_all(state);
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, DatabaseCommand};
    use crate::topology::fixtures::{cluster, set_groups, table_spec};
    use crate::topology::model::identity::{Continuity, DatabaseIdentity, Finding, ServerRun};
    use crate::topology::state::versions::IDENTITY_VERSION;
    use gcache_types::ids::NodeId;

    fn state(version: u32) -> State {
        let mut state = cluster(2);
        state.set_version(version);
        for member in state.members.values_mut() {
            member.version = IDENTITY_VERSION;
        }
        let set = set_groups(0, &[("a", table_spec("a", 60))], &[]);
        state.apply(&Command::SetGroups(set)).unwrap();
        state
    }

    fn adoption(round: u64, identity: DatabaseIdentity, resets_groups: bool) -> Command {
        Command::Identity(IdentityCommand::Adopt(AdoptIdentity {
            reporter: NodeId(1),
            round,
            identity,
            resets_groups,
            at_unix_ms: 7,
        }))
    }

    fn report(state: &State, round: u64, resets_groups: bool) -> Command {
        let finding = Finding::Other(DatabaseIdentity::example(9), Continuity::Overlap);
        Command::Identity(IdentityCommand::Report(ReportIdentity {
            reporter: NodeId(2),
            incarnation: state.member(NodeId(2)).unwrap().incarnation,
            round,
            finding: Some(finding),
            resets_groups,
        }))
    }

    fn generation(state: &State) -> u32 {
        state.cache_groups().next().unwrap().generation.0
    }

    #[test]
    fn an_adoption_resets_once_and_only_if_it_says_so() {
        let mut state = state(IDENTITY_VERSION);
        let upgraded = DatabaseIdentity {
            system_id: 8,
            ..DatabaseIdentity::example(4)
        };
        let steps = [
            (DatabaseIdentity::example(1), false, 1),
            (DatabaseIdentity::example(2), false, 1),
            (DatabaseIdentity::example(3), true, 2),
            (upgraded, true, 3),
            (DatabaseIdentity::example(3), true, 4),
        ];
        for (round, (identity, resets, expected)) in (0..).zip(steps) {
            let (epoch, command) = (state.epoch(), adoption(round, identity, resets));
            state.apply(&command).unwrap();
            assert_eq!(generation(&state), expected);
            assert_eq!(state.epoch().0, epoch.0 + u64::from(resets));
            assert!(state.apply(&command).is_err(), "the round has ended");
        }
    }

    #[test]
    fn a_former_primary_is_adopted_only_after_an_accepted_restore() {
        let mut state = state(IDENTITY_VERSION);
        let mut promoted = DatabaseIdentity::example(2);
        promoted.server = Some(ServerRun {
            timeline: 2,
            started_at_unix_us: 2,
        });
        state.apply(&adoption(0, promoted, false)).unwrap();
        let former = |round| adoption(round, DatabaseIdentity::example(1), true);
        assert!(state.apply(&former(1)).is_err());
        let accept = Command::Database(DatabaseCommand::AcceptRestore);
        state.apply(&accept).unwrap();
        assert_eq!(state.identity().adopted, None);
        state.apply(&former(2)).unwrap();
    }

    #[test]
    fn a_report_counts_only_in_its_round_and_survives_a_snapshot() {
        let mut state = state(IDENTITY_VERSION);
        let adopt = adoption(0, DatabaseIdentity::example(1), false);
        state.apply(&adopt).unwrap();
        state.apply(&report(&state, 0, true)).unwrap();
        assert_eq!((state.identity().reports.len(), generation(&state)), (0, 2));
        state.apply(&report(&state, 1, false)).unwrap();
        assert_eq!((state.identity().reports.len(), generation(&state)), (1, 2));
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }

    #[test]
    fn nothing_changes_before_the_cluster_is_finalized() {
        let mut state = state(IDENTITY_VERSION - 1);
        let refusal = state.apply(&report(&state, 0, false));
        assert!(matches!(refusal, Err(Refusal::NotFinalized { .. })));
        let accept = Command::Database(DatabaseCommand::AcceptRestore);
        state.apply(&accept).unwrap();
        assert_eq!(state.identity().round, 0);
    }
}
