//! The keys and the write that the soak test and the comparison with Valkey share.

use super::testbed::ROWS;

/// Half of all operations go to this many rows, where reads race with writes. The other rows change so rarely that a
/// lost invalidation is not hidden by the next one.
const HOT_ROWS: usize = 100;

pub(super) const WRITES_PER_SECOND: u32 = 500;

pub(super) const UPDATE: &str =
    "update accounts set version = version + 1 where id = $1 returning version";

pub(super) const SELECT: &str = "select version from accounts where id = $1";

pub(super) fn draw_id(random: &mut fastrand::Rng) -> usize {
    let rows = if random.bool() { HOT_ROWS } else { ROWS };
    random.usize(..rows)
}

/// [`draw_id`] and [`UPDATE`] as a pgbench script.
pub(super) fn pgbench_script() -> String {
    format!(
        "\\set id random(0, case when random(0, 1) = 0 then {HOT_ROWS} else {ROWS} end - 1)\n{};\n",
        UPDATE.replace("$1", ":id")
    )
}
