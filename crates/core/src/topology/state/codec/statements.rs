//! The encoding of statement groups and their derivations. Pure.

use std::sync::Arc;

use super::error::{DecodeError, bad_field};
use super::{changes, decode_all, pb};
use crate::topology::commands::{Command, LearnStatements, ReviseStatements, StartStatements};
use gcache_sql::learning::learner::Update;
use gcache_sql::model::admission::Admission;
use gcache_sql::model::comparison::Comparison;
use gcache_sql::{
    Binding, Dependency, Derivation, Derived, Learning, ParameterType, Statements, ValueType,
};
use gcache_types::ids::Epoch;

pub(super) fn texts_to_wire<'a>(
    texts: impl Iterator<Item = (&'a String, &'a String)>,
) -> Vec<pb::ListedStatement> {
    texts
        .map(|(name, sql)| pb::ListedStatement {
            name: name.clone(),
            sql: sql.clone(),
        })
        .collect()
}

pub(super) fn texts(wire: Vec<pb::ListedStatement>) -> impl Iterator<Item = (String, String)> {
    wire.into_iter().map(|it| (it.name, it.sql))
}

pub(super) fn source_to_wire(statements: &Statements) -> pb::StatementsSource {
    pb::StatementsSource {
        statements: texts_to_wire(statements.texts().iter()),
        learning: statements.learning().map(|it| pb::Learning {
            tables: it.tables.iter().cloned().collect(),
            includes_secrets: it.includes_secrets,
            excluded: it.excluded.iter().cloned().collect(),
        }),
    }
}

pub(super) fn source(wire: pb::StatementsSource) -> Arc<Statements> {
    let learning = wire.learning.map(|it| Learning {
        tables: it.tables.into_iter().collect(),
        includes_secrets: it.includes_secrets,
        excluded: it.excluded.into_iter().collect(),
    });
    Arc::new(Statements::with_learning(
        texts(wire.statements).collect(),
        learning,
    ))
}

pub(super) fn update_to_wire(command: &LearnStatements) -> pb::LearnStatements {
    pb::LearnStatements {
        header: Some(changes::header_to_wire(command.header)),
        definition: command.definition.0,
        added: texts_to_wire(command.update.added.iter().map(|(name, sql)| (name, sql))),
        removed: command.update.removed.clone(),
    }
}

pub(super) fn update(wire: pb::LearnStatements) -> Result<Command, DecodeError> {
    Ok(Command::LearnStatements(LearnStatements {
        header: changes::header(wire.header.ok_or_else(|| bad_field("header"))?),
        definition: Epoch(wire.definition),
        update: Update {
            added: texts(wire.added).collect(),
            removed: wire.removed,
        },
    }))
}

pub(super) fn start_to_wire(command: &StartStatements) -> pb::StartStatements {
    pb::StartStatements {
        start: Some(changes::command_to_wire(&command.start)),
        derivation: Some(derivation_to_wire(&command.derivation)),
    }
}

pub(super) fn start(wire: pb::StartStatements) -> Result<Command, DecodeError> {
    Ok(Command::StartStatements(StartStatements {
        start: changes::command(wire.start.ok_or_else(|| bad_field("start"))?)?,
        derivation: derivation(wire.derivation.ok_or_else(|| bad_field("derivation"))?)?,
    }))
}

pub(super) fn revision_to_wire(command: &ReviseStatements) -> pb::ReviseStatements {
    pb::ReviseStatements {
        header: Some(changes::header_to_wire(command.header)),
        start: command.start,
        definition: command.definition.0,
        derivation: Some(derivation_to_wire(&command.derivation)),
    }
}

pub(super) fn revision(wire: pb::ReviseStatements) -> Result<Command, DecodeError> {
    let admitted = wire.derivation.filter(|it| it.has_admissions);
    Ok(Command::ReviseStatements(ReviseStatements {
        header: changes::header(wire.header.ok_or_else(|| bad_field("header"))?),
        start: wire.start,
        definition: Epoch(wire.definition),
        derivation: derivation(admitted.ok_or_else(|| bad_field("derivation"))?)?,
    }))
}

pub(super) fn derivation_to_wire(derivation: &Derivation) -> pb::Derivation {
    let dependencies = derivation.dependencies.iter().cloned();
    let parameter = |it: &ParameterType| pb::ParameterType {
        element: it.element as u32,
        is_array: it.is_array,
    };
    let binding = |it: &Binding| pb::Binding {
        dependency: it.dependency as u32,
        parameters: it.parameters.iter().map(|index| *index as u32).collect(),
    };
    let statements = derivation
        .statements
        .iter()
        .map(|(name, derived)| pb::DerivedStatement {
            name: name.clone(),
            admission: derivation.admission(name).map(|it| pb::Admission {
                id: it.id,
                fingerprint: it.fingerprint,
                dependencies: it.dependencies.clone(),
            }),
            refusal: derived.as_ref().err().cloned(),
            parameters: derived
                .iter()
                .flat_map(|it| &it.parameters)
                .map(parameter)
                .collect(),
            bindings: derived
                .iter()
                .flat_map(|it| &it.bindings)
                .map(binding)
                .collect(),
            parses_dates: derived.as_ref().is_ok_and(|it| it.parses_dates),
            integer_lists: derived
                .iter()
                .flat_map(|it| &it.integer_lists)
                .map(|index| *index as u32)
                .collect(),
            text_lists: derived
                .iter()
                .flat_map(|it| &it.text_lists)
                .map(|index| *index as u32)
                .collect(),
        });
    pb::Derivation {
        hash: derivation.hash,
        dependencies: dependencies
            .map(|Dependency { table, columns }| pb::Dependency { table, columns })
            .collect(),
        statements: statements.collect(),
        settings: derivation.settings.clone(),
        comparison: derivation.comparison.as_deref().map(comparison_to_wire),
        has_admissions: derivation.admissions.is_some(),
    }
}

fn comparison_to_wire(comparison: &Comparison) -> pb::Comparison {
    let settings = comparison.digests.clone().into_iter();
    pb::Comparison {
        role: comparison.role.clone(),
        settings: settings
            .map(|(name, digests)| pb::ComparedSetting { name, digests })
            .collect(),
    }
}

fn comparison(wire: pb::Comparison) -> Arc<Comparison> {
    let settings = wire.settings.into_iter();
    Arc::new(Comparison {
        role: wire.role,
        digests: settings.map(|it| (it.name, it.digests)).collect(),
    })
}

pub(super) fn derivation(wire: pb::Derivation) -> Result<Arc<Derivation>, DecodeError> {
    let parameter = |it: pb::ParameterType| {
        let element = *ValueType::ALL
            .get(it.element as usize)
            .ok_or_else(|| bad_field("a parameter type"))?;
        Ok::<_, DecodeError>(ParameterType {
            element,
            is_array: it.is_array,
        })
    };
    let indexes = |it: Vec<u32>| it.into_iter().map(|index| index as usize).collect();
    let binding = |it: pb::Binding| Binding {
        dependency: it.dependency as usize,
        parameters: indexes(it.parameters),
    };
    let admissions = wire.statements.iter().filter_map(|it| {
        let pb::Admission {
            id,
            fingerprint,
            dependencies,
        } = it.admission.clone()?;
        Some((
            it.name.clone(),
            Admission {
                id,
                fingerprint,
                dependencies,
            },
        ))
    });
    let admissions = wire.has_admissions.then(|| admissions.collect());
    let statements = wire.statements.into_iter().map(|it| {
        let derived = Derived {
            parameters: decode_all(it.parameters, parameter)?,
            bindings: it.bindings.into_iter().map(binding).collect(),
            parses_dates: it.parses_dates,
            integer_lists: indexes(it.integer_lists),
            text_lists: indexes(it.text_lists),
        };
        Ok((it.name, it.refusal.map_or(Ok(derived), Err)))
    });
    let dependencies = wire.dependencies.into_iter();
    let derivation = Derivation {
        hash: wire.hash,
        dependencies: dependencies
            .map(|pb::Dependency { table, columns }| Dependency { table, columns })
            .collect(),
        statements: statements.collect::<Result<_, DecodeError>>()?,
        settings: wire.settings,
        comparison: wire.comparison.map(comparison),
        admissions,
    };
    derivation
        .is_valid()
        .then(|| Arc::new(derivation))
        .ok_or_else(|| bad_field("derivation"))
}

/// The commands for the golden file.
#[cfg(test)]
pub(super) fn example_commands() -> [(&'static str, Command); 4] {
    let plain = example_start(Epoch(7));
    let mut start = plain.clone();
    Arc::make_mut(&mut start.derivation).attach(Arc::new(Comparison {
        role: "gcache".into(),
        digests: [("hnsw.ef_search".into(), vec![8, u64::MAX])].into(),
    }));
    [
        ("start_statements", Command::StartStatements(plain)),
        ("start_with_comparison", Command::StartStatements(start)),
        (
            "revise_statements",
            Command::ReviseStatements(example_revision(Epoch(7))),
        ),
        (
            "learn_statements",
            Command::LearnStatements(example_update(Epoch(7))),
        ),
    ]
}

#[cfg(test)]
fn example_update(definition: Epoch) -> LearnStatements {
    LearnStatements {
        header: example_revision(definition).header,
        definition,
        update: Update {
            added: vec![("b".into(), "TABLE t".into())],
            removed: vec!["a".into()],
        },
    }
}

#[cfg(test)]
fn example_revision(definition: Epoch) -> ReviseStatements {
    let StartStatements {
        start,
        mut derivation,
    } = example_start(definition);
    let admission = Admission {
        id: 8,
        fingerprint: 9,
        dependencies: vec![u64::MAX],
    };
    Arc::make_mut(&mut derivation).admissions =
        Some([("a".into(), admission)].into_iter().collect());
    let mut header = start.header().unwrap();
    header.sequence = 2;
    ReviseStatements {
        header,
        start: 1,
        definition,
        derivation,
    }
}

#[cfg(test)]
fn example_start(definition: Epoch) -> StartStatements {
    use crate::topology::commands::{FollowCommand, ReaderHeader};
    use crate::topology::model::changes::Started;
    use crate::topology::model::follow::ResetReason;
    use gcache_types::ids::{GroupId, NodeId};

    let derived = Derived {
        parameters: ValueType::ALL
            .map(|element| ParameterType {
                element,
                is_array: true,
            })
            .into(),
        bindings: vec![Binding {
            dependency: 0,
            parameters: vec![2],
        }],
        parses_dates: true,
        integer_lists: vec![1],
        text_lists: Vec::new(),
    };
    StartStatements {
        start: FollowCommand::StartFollowing {
            header: ReaderHeader {
                node: NodeId(1),
                term: 1,
                group: GroupId(1),
                sequence: 1,
            },
            definition,
            started: Started {
                id: 1,
                stream: 1,
                term: 1,
                fingerprint: 2,
                system_id: 3,
                timeline: 1,
                lsn: 4,
            },
            keep_entries: false,
            reason: ResetReason::NewDefinition,
            at_unix_ms: 5,
        },
        derivation: Arc::new(Derivation {
            hash: 6,
            dependencies: vec![Dependency {
                table: "public.t".into(),
                columns: vec!["k".into()],
            }],
            statements: [
                ("a".into(), Ok(derived)),
                ("b".into(), Err("it locks rows".into())),
            ]
            .into(),
            settings: ["ISO, DMY", "C", "C", "C"].map(String::from).into(),
            comparison: None,
            admissions: None,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::FollowCommand;
    use crate::topology::fixtures::{following, set_groups};
    use crate::topology::model::changes::Assignee;
    use crate::topology::model::group::GroupSource;
    use crate::topology::{Refusal, State};
    use gcache_types::ids::{GroupId, NodeId};

    const GROUP: GroupId = GroupId(1);

    fn apply(state: &mut State, command: &Command) -> Result<(), Refusal> {
        assert_eq!(Command::decode(&command.encode()).unwrap(), *command);
        state.apply(command)?;
        assert_eq!(State::decode(&state.encode()).unwrap(), *state);
        Ok(())
    }

    fn list(state: &mut State, sql: &str) -> Result<(), Refusal> {
        let mut definition = state.groups[&GROUP].definition.clone();
        definition.source =
            GroupSource::Statements(Arc::new(Statements::new([("a".into(), sql.into())].into())));
        apply(
            state,
            &Command::SetGroups(set_groups(state.revision(), &[("a", definition)], &[])),
        )
    }

    #[test]
    fn statements_wait_for_version_17() {
        let mut state = following(1);
        state.version = 16;
        assert_eq!(
            list(&mut state, "SELECT 1"),
            Err(Refusal::NotFinalized {
                needs: 17,
                in_use: 16
            })
        );
    }

    #[test]
    fn only_a_start_with_a_comparison_waits_for_version_18() {
        let mut state = following(1);
        state.version = 17;
        let [(_, plain), (_, compared), ..] = example_commands();
        assert_eq!(plain.version(), 17);
        assert_eq!(
            apply(&mut state, &compared),
            Err(Refusal::NotFinalized {
                needs: 18,
                in_use: 17
            })
        );
    }

    #[test]
    fn version_19_allows_2_mib_of_statements_and_keeps_the_revision_before() {
        let mut state = following(1);
        let mut list = |version, count| {
            let texts = (0..count).map(|it| (format!("s{it}"), format!("SELECT {:4000}", 1)));
            let mut definition = state.groups[&GROUP].definition.clone();
            definition.source = GroupSource::Statements(Arc::new(Statements::new(texts.collect())));
            let set = set_groups(state.revision(), &[("a", definition)], &[]);
            state.version = version;
            apply(&mut state, &Command::SetGroups(set)).map(|()| state.revisions.len())
        };
        assert!(matches!(list(18, 512), Err(Refusal::GroupsTooLarge { .. })));
        list(19, 512).unwrap();
        assert_eq!(list(19, 511), Ok(2));
    }

    fn with_reader() -> State {
        let mut state = following(1);
        list(&mut state, "SELECT 1").unwrap();
        let reader = Some(Assignee {
            node: NodeId(1),
            incarnation: state.members[&NodeId(1)].incarnation,
        });
        apply(
            &mut state,
            &FollowCommand::SetReader {
                expected_term: 0,
                reader,
                spare: None,
            }
            .into(),
        )
        .unwrap();
        state
    }

    #[test]
    fn an_edit_withdraws_its_statement_and_keeps_the_generation() {
        let mut state = with_reader();
        let definition = state.changes.groups[&GROUP].definition;
        let mut revision = example_revision(definition);
        let start = Command::StartStatements(StartStatements {
            derivation: revision.derivation.clone(),
            ..example_start(definition)
        });
        assert_eq!(start.version(), 19);
        apply(&mut state, &start).unwrap();
        let generation = state.groups[&GROUP].generation;
        let is_admitted =
            |state: &State| state.groups[&GROUP].derivation.as_ref().unwrap().covers(8);
        list(&mut state, "SELECT 2").unwrap();
        apply(&mut state, &Command::ReviseStatements(revision.clone())).unwrap_err();
        revision.definition = state.changes.groups[&GROUP].definition;
        let other_start = ReviseStatements {
            start: 2,
            ..revision.clone()
        };
        apply(&mut state, &Command::ReviseStatements(other_start)).unwrap_err();
        assert!(!is_admitted(&state));
        let resign = FollowCommand::Resign {
            node: NodeId(1),
            term: 1,
        };
        apply(&mut state, &resign.into()).unwrap();
        revision.header.term = 2;
        apply(&mut state, &Command::ReviseStatements(revision)).unwrap();
        assert!(is_admitted(&state));
        assert_eq!(state.groups[&GROUP].generation, generation);
        assert_eq!(state.changes.groups[&GROUP].started.unwrap().term, 2);
    }

    #[test]
    fn a_derivation_lasts_from_its_start_until_the_statements_change() {
        let mut state = with_reader();
        let start = example_start(state.changes.groups[&GROUP].definition);
        let mut large = start.clone();
        Arc::make_mut(&mut large.derivation).dependencies[0].table = "t".repeat(512 << 10);
        for refused in [example_start(Epoch(0)), large] {
            apply(&mut state, &Command::StartStatements(refused)).unwrap_err();
        }
        assert_eq!(state.groups[&GROUP].derivation, None);
        apply(&mut state, &Command::StartStatements(start.clone())).unwrap();
        assert_eq!(
            state.groups[&GROUP].derivation.as_ref(),
            Some(&start.derivation)
        );
        list(&mut state, "SELECT 2").unwrap();
        // A retry of the earlier start must not bring its derivation back.
        apply(&mut state, &Command::StartStatements(start)).unwrap();
        assert_eq!(state.groups[&GROUP].derivation, None);
    }

    fn learn(state: &mut State, excluded: &[&str]) -> Result<(), Refusal> {
        let learning = Learning {
            tables: ["t".into()].into(),
            includes_secrets: true,
            excluded: excluded.iter().map(|it| (*it).to_owned()).collect(),
        };
        let listed =
            Statements::with_learning([("a".into(), "SELECT 1".into())].into(), Some(learning));
        let mut definition = state.groups[&GROUP].definition.clone();
        (definition.source, definition.tokens) =
            (GroupSource::Statements(Arc::new(listed)), vec![[1; 32]]);
        apply(
            state,
            &Command::SetGroups(set_groups(state.revision(), &[("a", definition)], &[])),
        )
    }

    #[test]
    fn text_lists_wait_for_version_22_and_leave_the_hash_unchanged() {
        let (mut start, mut revision) = (example_start(Epoch(7)), example_revision(Epoch(7)));
        let plain = Arc::clone(&revision.derivation);
        for derived in Arc::make_mut(&mut revision.derivation)
            .statements
            .values_mut()
            .flatten()
        {
            derived.text_lists = vec![4];
        }
        start.derivation = Arc::clone(&revision.derivation);
        let hash = |it: &Derivation| it.widened(&[Vec::new()]).hash;
        assert_eq!(hash(&start.derivation), hash(&plain));
        for command in [
            Command::StartStatements(start),
            Command::ReviseStatements(revision),
        ] {
            assert_eq!(command.version(), 22);
            assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        }
    }

    #[test]
    fn learning_waits_for_version_21() {
        let mut state = with_reader();
        state.version = 20;
        let refusal = Err(Refusal::NotFinalized {
            needs: 21,
            in_use: 20,
        });
        assert_eq!(learn(&mut state, &[]), refusal);
        assert_eq!(
            apply(
                &mut state,
                &Command::LearnStatements(example_update(Epoch(7)))
            ),
            refusal
        );
    }

    #[test]
    fn learned_statements_outlast_a_term_and_an_edit_but_not_their_exclusion() {
        let mut state = with_reader();
        let update = |state: &State| example_update(state.changes.groups[&GROUP].definition);
        let names = |state: &State| {
            Vec::from_iter(
                state.groups[&GROUP]
                    .statements()
                    .unwrap()
                    .texts()
                    .keys()
                    .cloned(),
            )
        };
        let outdated = Command::LearnStatements(update(&state));
        apply(&mut state, &outdated).unwrap_err();
        learn(&mut state, &[]).unwrap();
        apply(&mut state, &outdated).unwrap_err();

        let (mut large, valid) = (update(&state), Command::LearnStatements(update(&state)));
        large.update.added = (0..65)
            .map(|it| (format!("s{it}"), format!("SELECT {:16300}", 1)))
            .collect();
        apply(&mut state, &Command::LearnStatements(large)).unwrap_err();
        apply(&mut state, &valid).unwrap();
        let resign = FollowCommand::Resign {
            node: NodeId(1),
            term: 1,
        };
        apply(&mut state, &resign.into()).unwrap();
        learn(&mut state, &["other"]).unwrap();
        assert_eq!(names(&state), ["a", "b"]);

        learn(&mut state, &["b"]).unwrap();
        let mut excluded = update(&state);
        excluded.header.term = 2;
        apply(&mut state, &Command::LearnStatements(excluded)).unwrap_err();
        assert_eq!(names(&state), ["a"]);
    }

    #[test]
    fn an_index_out_of_range_is_not_decoded() {
        let mut wire = derivation_to_wire(&example_start(Epoch(0)).derivation);
        wire.statements[0].bindings[0].parameters[0] = 8;
        derivation(wire).unwrap_err();
    }
}
