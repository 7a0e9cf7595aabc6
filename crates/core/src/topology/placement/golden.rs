//! Golden tests: the results of `place` must be identical on every platform and version.
//!
//! Each `tests/data/placement_*.txt` is a sequence of steps. A step's input is `step EPOCH`, followed by `member ID
//! zone=Z weight=W up|down` for each member. The first step starts from scratch, and later steps from the previous
//! table. `GCACHE_BLESS=1 cargo test golden` generates the output: the number of moves, the `xxh3` of all assignments,
//! and `owner/standby` for every partition, 32 per line. To add a case, write its input and bless it. A change to an
//! existing case's output means that running clusters would be remapped.

use std::fmt::Write as _;
use std::path::PathBuf;

use super::tests::member;
use super::*;
use crate::topology::model::member::MemberStatus;
use crate::topology::model::partitions::moves;
use gcache_types::ids::NodeId;

const PER_LINE: usize = 32;

fn cases() -> Vec<PathBuf> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data");
    let is_case = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("placement_") && name.ends_with(".txt")
    };
    let entries = std::fs::read_dir(directory).unwrap();
    let mut cases: Vec<_> = entries.map(|e| e.unwrap().path()).filter(is_case).collect();
    cases.sort();
    cases
}

fn parse_member(line: &str) -> Member {
    let [id, zone, weight, status] = line.split(' ').collect::<Vec<_>>()[..] else {
        panic!("malformed member: {line}");
    };
    let zone = zone.strip_prefix("zone=").unwrap();
    let weight = weight.strip_prefix("weight=").unwrap().parse().unwrap();
    let status = match status {
        "up" => MemberStatus::Up,
        "down" => MemberStatus::Down,
        _ => panic!("malformed status: {line}"),
    };
    Member {
        status,
        ..member(id.parse().unwrap(), zone, weight)
    }
}

fn digest(table: &PartitionTable) -> u64 {
    let mut bytes = Vec::new();
    for (_, assignment) in table.iter() {
        // IDs and epochs start at 1, so 0 encodes `None`.
        let id = |id: Option<NodeId>| id.map_or(0, |id| id.0).to_le_bytes();
        bytes.extend(id(assignment.owner));
        bytes.extend(id(assignment.standby));
        bytes.extend(assignment.tenure.0.to_le_bytes());
        bytes.extend(
            assignment
                .inherits
                .map_or(0, |tenure| tenure.0)
                .to_le_bytes(),
        );
    }
    xxhash_rust::xxh3::xxh3_64(&bytes)
}

fn render_table(out: &mut String, table: &PartitionTable) {
    let assignments: Vec<String> = table
        .iter()
        .map(|(_, assignment)| {
            let id = |id: Option<NodeId>| id.map_or_else(|| "-".into(), |id| id.to_string());
            format!("{}/{}", id(assignment.owner), id(assignment.standby))
        })
        .collect();
    for (line, assignments) in assignments.chunks(PER_LINE).enumerate() {
        writeln!(out, "{:04} {}", line * PER_LINE, assignments.join(" ")).unwrap();
    }
}

/// Renders the complete golden file from the input lines in `text`.
fn render(text: &str) -> String {
    let mut out = String::new();
    let mut table: Option<PartitionTable> = None;
    for line in text.lines().filter(|line| line.starts_with('#')) {
        writeln!(out, "{line}").unwrap();
    }
    for step in text.split("\nstep ").skip(1) {
        let epoch: u64 = step.lines().next().unwrap().trim().parse().unwrap();
        writeln!(out, "\nstep {epoch}").unwrap();
        let lines = step.lines().filter_map(|line| line.strip_prefix("member "));
        let members: Vec<Member> = lines.clone().map(parse_member).collect();
        lines.for_each(|line| writeln!(out, "member {line}").unwrap());
        let next = place(&members, table.as_ref(), Epoch(epoch));
        let moved = table
            .as_ref()
            .map_or(PARTITIONS, |table| moves(table, &next).len());
        writeln!(out, "moves {moved}\nxxh3 {:016x}", digest(&next)).unwrap();
        render_table(&mut out, &next);
        table = Some(next);
    }
    out
}

#[test]
fn tables_match_the_golden_values() {
    let cases = cases();
    assert!(cases.len() >= 6, "only {} cases", cases.len());
    for case in cases {
        let text = std::fs::read_to_string(&case).unwrap();
        let rendered = render(&text);
        if std::env::var_os("GCACHE_BLESS").is_some() {
            std::fs::write(&case, rendered).unwrap();
        } else {
            // Not `assert_eq`, which would print both tables.
            assert!(text == rendered, "{} does not match", case.display());
        }
    }
}
