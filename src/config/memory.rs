//! How much memory a cache may have.

use super::rule::{Rule, Size, explain_or_auto};
use super::value::{ByteSize, Given};

/// How a setting says that the process finds out by itself.
const AUTO: &str = "auto";

/// What the process may need beside its cache, whatever it holds: connections, loads, answers, Raft.
const BESIDE: ByteSize = ByteSize::mib(128);

/// The budget of a cache where nothing limits the process.
const UNLIMITED: ByteSize = ByteSize::mib(256);

/// The budget of the cache, or where to take it from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheMemory {
    /// Three quarters of what the process may use, less 128 MiB: see [`within`](Self::within). The memory of its ECS
    /// task counts as such a limit, too, if it is known.
    Auto {
        /// The task's memory.
        task: Option<ByteSize>,
    },
    /// This much.
    Literal(ByteSize),
}

impl CacheMemory {
    /// Returns the budget for a process that may use `limit` bytes, or any number of them.
    ///
    /// Without a limit it is 256 MiB. A limit under 256 MiB leaves a quarter of it: less than that serves nobody, and
    /// more would be a cache that is killed.
    #[must_use]
    pub fn within(self, limit: Option<u64>) -> ByteSize {
        let task = match self {
            Self::Literal(size) => return size,
            Self::Auto { task } => task.map(|task| task.0),
        };
        let Some(limit) = limit.into_iter().chain(task).min() else {
            return UNLIMITED;
        };
        let share = (limit / 4 * 3).saturating_sub(BESIDE.0);
        ByteSize(share.max(limit / 4))
    }
}

/// [`CacheMemory`] as a setting.
pub(super) struct Memory(pub(super) Size);

impl Rule for Memory {
    type Out = CacheMemory;

    fn read(&self, given: &Given) -> Option<CacheMemory> {
        match self.0.read(given) {
            Some(size) => Some(CacheMemory::Literal(size)),
            None => (given.text()? == AUTO).then_some(CacheMemory::Auto { task: None }),
        }
    }

    fn expects(&self) -> String {
        format!("{}, or \"{AUTO}\"", self.0.expects())
    }

    fn explain(&self, given: &Given) -> String {
        explain_or_auto(&self.0, given)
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
    fn a_cache_leaves_room_for_the_rest_of_its_process() {
        let mib = |size: u64| ByteSize::mib(size);
        // What the process may use, what its task has, and the cache's part, in MiB.
        for (limit, task, part) in [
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
            let within = auto.within(limit.map(|limit| mib(limit).0));
            assert_eq!(within, mib(part), "{limit:?} {task:?}");
        }
        assert_eq!(CacheMemory::Literal(mib(7)).within(Some(1)), mib(7));
    }
}
