//! The cache's memory budget (`node.memory`).

use crate::config::syntax::rule::{Rule, Size, explain_or_auto};
use crate::config::syntax::value::{ByteSize, RawValue};

/// The keyword that selects automatic sizing.
const AUTO: &str = "auto";

/// Memory reserved for uses other than the cache: connections, loads, responses and Raft.
const RESERVED: ByteSize = ByteSize::mib(128);

/// The budget if the process has no memory limit.
const DEFAULT_BUDGET: ByteSize = ByteSize::mib(256);

/// A fixed or automatically sized memory budget for the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheMemory {
    /// 75% of the process's memory limit minus 128 MiB; see [`within`](Self::within). The memory of the ECS task also
    /// counts as a limit, if it is known.
    Auto {
        /// The task's memory.
        task: Option<ByteSize>,
    },
    /// A fixed size.
    Literal(ByteSize),
}

impl CacheMemory {
    /// Returns the budget for a process with a memory limit of `limit` bytes, if any.
    ///
    /// The automatic budget is 256 MiB without a limit, and 25% of a limit below 256 MiB: a smaller cache would be
    /// useless, and a larger one would risk an OOM kill.
    #[must_use]
    pub fn within(self, limit: Option<u64>) -> ByteSize {
        let task = match self {
            Self::Literal(size) => return size,
            Self::Auto { task } => task.map(|task| task.0),
        };
        let Some(limit) = limit.into_iter().chain(task).min() else {
            return DEFAULT_BUDGET;
        };
        let share = (limit / 4 * 3).saturating_sub(RESERVED.0);
        ByteSize(share.max(limit / 4))
    }
}

/// [`CacheMemory`] as a setting.
pub(in crate::config) struct Memory(pub(in crate::config) Size);

impl Rule for Memory {
    type Out = CacheMemory;

    fn read(&self, raw: &RawValue) -> Option<CacheMemory> {
        match self.0.read(raw) {
            Some(size) => Some(CacheMemory::Literal(size)),
            None => (raw.text()? == AUTO).then_some(CacheMemory::Auto { task: None }),
        }
    }

    fn expects(&self) -> String {
        format!("{}, or \"{AUTO}\"", self.0.expects())
    }

    fn explain(&self, raw: &RawValue) -> String {
        explain_or_auto(&self.0, raw)
    }

    fn show(&self, value: &CacheMemory) -> String {
        match value {
            CacheMemory::Auto { .. } => format!("{AUTO:?}"),
            CacheMemory::Literal(size) => self.0.show(size),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_leaves_memory_for_the_rest_of_its_process() {
        let mib = |size: u64| ByteSize::mib(size);
        // The process limit, the task memory and the expected budget, in MiB.
        for (limit, task, expected) in [
            (None, None, 256),
            (Some(512), None, 256),
            (None, Some(512), 256),
            (Some(8_192), Some(1_024), 640),
            (Some(4_096), None, 2_944),
            (Some(256), None, 64),
            (Some(64), None, 16),
        ] {
            let auto = CacheMemory::Auto {
                task: task.map(mib),
            };
            let budget = auto.within(limit.map(|limit| mib(limit).0));
            assert_eq!(budget, mib(expected), "{limit:?} {task:?}");
        }
        assert_eq!(CacheMemory::Literal(mib(7)).within(Some(1)), mib(7));
    }
}
