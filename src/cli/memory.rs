//! Fits the cache's memory budget to the memory limit of the container or ECS task.

use gcache_runtime::config::{ByteSize, CacheMemory};
use gcache_runtime::machine::container_memory_limit;

/// Lowers the default budget of each of `nodes` to its share of the automatic one, and warns about a configured budget
/// that cannot fit. `task` is the memory of the ECS task.
pub(super) fn fit(memory: &mut CacheMemory, is_default: bool, task: Option<ByteSize>, nodes: u16) {
    let limit = container_memory_limit()
        .into_iter()
        .chain(task.map(|it| it.0))
        .min();
    let (CacheMemory::Literal(budget), Some(limit)) = (memory, limit) else {
        return;
    };
    let automatic = CacheMemory::Auto { task: None }.within(Some(limit));
    let share = ByteSize((automatic.0 / u64::from(nodes)).max(ByteSize::mib(1).0));
    let size = |bytes| bytesize::ByteSize(bytes).display().iec().to_string();
    if is_default && share < *budget {
        tracing::info!(
            memory = size(share.0),
            limit = size(limit),
            "lowered the default node.memory to fit the memory limit"
        );
        *budget = share;
    } else if budget.0 * u64::from(nodes) >= limit {
        tracing::warn!(
            memory = size(budget.0),
            limit = size(limit),
            "a full cache exceeds the memory limit: lower node.memory, or set it to auto"
        );
    }
}
