//! Every release must accept and refuse the same group commands, or their replicated states would diverge.
//!
//! The expected values were produced by running this file against 8e120a28.

use std::fmt::Write as _;

use gcache::config::{SourceFile, read_groups};
use gcache::ids::ClusterId;
use gcache::topology::commands::SetGroups;
use gcache::topology::model::group::TableValue;
use gcache::topology::{Command, GroupSpec, Refusal, Source, State};
use xxhash_rust::xxh3::xxh3_64;

const GROUPS: &str = "
[groups.a]
table = 't'
key_columns = ['k', 'l']
uuid_columns = ['l']
columns = ['v', 'w']
ttl = '1m'
on_behind = 'origin'
follow = [
  { table = 't', columns = ['k', 'l'] },
  { table = 'u', columns = ['m'], keys = 'SELECT k, l FROM t WHERE m = ANY($1)' },
  { table = 'v', reset = true },
]

[groups.b]
table = 't'
key_column = 'k'
value_column = 'value'
ttl = '1m'

[groups.c]
query = 'SELECT $1'
ttl = '1m'
";

fn specs() -> Vec<GroupSpec> {
    let file = SourceFile {
        name: "groups.toml",
        text: GROUPS,
    };
    read_groups(file)
        .unwrap()
        .into_iter()
        .map(|(_, spec)| spec)
        .collect()
}

fn state() -> State {
    let mut state = State::unknown(ClusterId(1));
    state.set_version(13);
    state
}

fn set(specs: Vec<GroupSpec>) -> Command {
    let names = (0..).map(|number| format!("g{number}").into());
    Command::SetGroups(SetGroups {
        expected: 0,
        upserts: names.zip(specs).collect(),
        removed: Vec::new(),
        at_unix_ms: 0,
        note: String::new(),
    })
}

#[test]
fn the_size_limit_of_all_groups_is_that_of_the_release() {
    let specs = specs();
    let padded = |bytes: usize| {
        let mut spec = specs[2].clone();
        if let Source::Query { statement, .. } = &mut spec.source {
            statement.push_str(&"x".repeat(bytes));
        }
        spec
    };
    let apply = |bytes| {
        let groups = [specs.clone(), vec![padded(16_000); 32], vec![padded(bytes)]];
        state().apply(&set(groups.concat())).map(drop)
    };
    let (found, most) = ((512 << 10) + 1, 512 << 10);
    assert_eq!(apply(10_913), Err(Refusal::GroupsTooLarge { found, most }));
    assert_eq!(apply(10_912), Ok(()));
}

/// A valid spec with up to three random changes to its packed fields.
fn mutated(specs: &[GroupSpec], seed: u64) -> GroupSpec {
    let mut random = seed;
    let mut below = |limit: usize| {
        random = xxh3_64(&random.to_le_bytes());
        (random % limit as u64) as usize
    };
    let mut spec = specs[below(specs.len())].clone();
    for _ in 0..below(4) {
        let text = match (below(3), &mut spec.source) {
            (0, _) => &mut spec.content_type,
            (
                1,
                Source::Table {
                    value: TableValue::Column(text),
                    ..
                },
            ) => text,
            _ => {
                spec.max_value_bytes ^= 1 << (50 + below(14));
                continue;
            }
        };
        let position = below(text.len() + 1);
        match below(2) {
            0 => text.insert(position, '\0'),
            _ => text.truncate(position),
        }
    }
    spec
}

#[test]
fn valid_and_invalid_specs_have_the_outcome_of_the_release() {
    let (specs, empty) = (specs(), state());
    let (mut outcomes, mut accepted) = (String::new(), 0);
    for seed in 0..2_000 {
        let spec = mutated(&specs, seed);
        let (command, mut state) = (set(vec![spec.clone()]), empty.clone());
        let bytes = Some(command.encode()).filter(|bytes| Command::decode(bytes).is_ok());
        let result = state.apply(&command);
        writeln!(outcomes, "{} {bytes:?} {result:?}", command.version()).unwrap();
        if result.is_ok() {
            accepted += 1;
            assert_eq!(state.groups().next().unwrap().spec, spec, "seed {seed}");
            assert_eq!(*state.revisions()[0].groups["g0"], spec, "seed {seed}");
            assert_eq!(
                Command::decode(&command.encode()),
                Ok(command),
                "seed {seed}"
            );
        }
    }
    assert_eq!(
        (accepted, xxh3_64(outcomes.as_bytes())),
        (703, 7204449357507217004)
    );
}

#[test]
fn damaged_log_entries_have_the_outcome_of_the_release() {
    let mut specs = specs();
    // The largest size that decodes, and a single column under the rules that allow a list.
    specs[2].max_value_bytes = (1 << 51) - 1;
    specs[1].max_value_bytes |= 1 << 61;
    let (empty, mut outcomes) = (state(), String::new());
    for spec in specs {
        let bytes = set(vec![spec]).encode();
        for (position, byte) in (0..bytes.len()).flat_map(|at| [0, 1, 4].map(|byte| (at, byte))) {
            let mut bytes = bytes.to_vec();
            bytes[position] = byte;
            let result = Command::decode(&bytes).map(|command| empty.clone().apply(&command));
            writeln!(outcomes, "{:?}", result.ok()).unwrap();
        }
    }
    assert_eq!(xxh3_64(outcomes.as_bytes()), 6450531724418696153);
}
