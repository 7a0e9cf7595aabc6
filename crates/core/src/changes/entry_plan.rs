//! Decides whether an entry of a followed group may be served. Pure.
//!
//! Every read path of a node calls [`plan_entry`], and so does the simulator.

use super::{After, Coverage, KeyScope, Read, ReadPlan};
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::Millis;

/// A read's freshness requirement beyond its group's settings.
#[derive(Clone, Copy, Debug)]
pub enum Requirement {
    /// No token.
    None,
    /// The value of `Gcache-After`.
    After(After),
    /// No requirement, for a result whose version is behind.
    Behind,
    /// The read has already waited for the barrier of `request`, successfully or not.
    Waited {
        /// When the read arrived.
        arrived_at: Millis,
        /// The barrier request that the read has waited for.
        request: u64,
    },
}

/// A read of one entry, as the node's current view shows it.
#[derive(Clone, Copy, Debug)]
pub struct EntryRead {
    /// What the key stands for.
    pub kind: EntryKind,
    /// Whether the reader invalidates the key. It stops once the key's statement or dependency is withdrawn.
    pub is_admitted: bool,
    /// Whether this node acts as the key's owner, and has therefore applied all acknowledged invalidations.
    pub is_owner: bool,
    /// How current the entry must be.
    pub requirement: Requirement,
}

/// Returns how to serve the read at a time `now` after its arrival, or `None` if it must be refused.
#[inline(always)]
pub fn plan_entry(
    coverage: &Coverage,
    scope: &KeyScope,
    read: EntryRead,
    now: Millis,
) -> Option<ReadPlan> {
    if !read.is_admitted {
        return None;
    }
    let is_owner = read.is_owner;
    let plan = |after| coverage.plan(scope, Read { after, is_owner }, now);
    let plan = match read.requirement {
        Requirement::None | Requirement::Behind => plan(None),
        Requirement::After(after) => plan(Some(after)),
        Requirement::Waited { request, .. } => {
            coverage.plan_after_barrier(scope, request, is_owner, now)
        }
    };
    // A result's versions have already waited for any barrier, and it is behind if one of them is.
    Some(match (read.kind, plan, read.requirement) {
        (EntryKind::Result, ReadPlan::AwaitBarrier, _) => ReadPlan::Current {
            serves_retained: false,
        },
        (EntryKind::Result, ReadPlan::Current { .. }, Requirement::Behind) => ReadPlan::Behind,
        _ => plan,
    })
}
