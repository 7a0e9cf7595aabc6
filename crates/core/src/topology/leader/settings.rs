//! Leader settings. Pure.

use super::injected_bug::InjectedBug;

/// The settings of a leader.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The target number of voters. Odd, because one more voter would add no fault tolerance.
    pub voters: usize,
    /// Whether partitions move with their entries, instead of being reassigned immediately with a cold cache.
    pub is_warm: bool,
    /// The bug to inject, if any.
    #[cfg(feature = "simulation")]
    pub mistake: Option<InjectedBug>,
}

impl Settings {
    /// Creates settings with no injected bug.
    #[must_use]
    pub fn new(voters: usize, is_warm: bool) -> Self {
        Self {
            voters,
            is_warm,
            #[cfg(feature = "simulation")]
            mistake: None,
        }
    }

    /// Whether this bug is injected.
    #[cfg(feature = "simulation")]
    pub(super) fn is_injected(&self, bug: InjectedBug) -> bool {
        self.mistake == Some(bug)
    }

    /// Always false without the `simulation` feature.
    #[cfg(not(feature = "simulation"))]
    #[expect(clippy::unused_self, reason = "the simulation build uses self")]
    pub(super) fn is_injected(&self, _bug: InjectedBug) -> bool {
        false
    }
}
