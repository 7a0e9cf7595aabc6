//! Every release must accept and refuse the same group commands, or their replicated states would diverge.
//!
//! The expected values are the outcomes of 8e120a28.

use std::fmt::Write as _;

use gcache_core::topology::model::group::{GroupDefinition, GroupSource};
use gcache_core::topology::{Command, Refusal, State};
use gcache_runtime::config::{SourceFile, parse_groups};
use gcache_types::ids::ClusterId;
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

fn specs() -> Vec<GroupDefinition> {
    let file = SourceFile {
        name: "groups.toml",
        text: GROUPS,
    };
    parse_groups(file)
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

fn set(specs: Vec<GroupDefinition>) -> Command {
    let names = (0..).map(|number| format!("g{number}").into());
    Command::upsert(0, names.zip(specs).collect())
}

#[test]
fn the_size_limit_of_all_groups_is_that_of_the_release() {
    let specs = specs();
    let padded = |bytes: usize| {
        let mut spec = specs[2].clone();
        if let GroupSource::Query { statement, .. } = &mut spec.source {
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

#[test]
fn damaged_log_entries_have_the_outcome_of_the_release() {
    let mut specs = specs();
    // The largest size that decodes, and a single column under the rules that allow a list.
    specs[2].max_value_bytes = (1 << 51) - 1;
    specs[1].has_extended_syntax = true;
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
