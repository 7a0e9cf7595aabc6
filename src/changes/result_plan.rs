//! How the result of a statement group is read. Pure.
//!
//! The simulator includes this file by its path, because the public API is frozen.

use super::ReadPlan;

/// Adapts the plan of an ordinary key. The result's versions have already waited for any barrier, and it is behind if
/// one of them is.
pub(crate) fn plan_for_result(plan: ReadPlan, has_behind_version: bool) -> ReadPlan {
    match plan {
        ReadPlan::AwaitBarrier => ReadPlan::Current {
            serves_retained: false,
        },
        ReadPlan::Current { .. } if has_behind_version => ReadPlan::Behind,
        _ => plan,
    }
}
