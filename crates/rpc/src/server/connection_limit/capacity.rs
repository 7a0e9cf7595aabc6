//! Divides the connections of the gRPC port among their uses. Pure.

use gcache_core::topology::model::member::MAX_MEMBERS;

/// Connections that frontends can never use. Each member needs one for its lease, one for replication and one for a
/// transfer. The rest is for their replacements, operators, health checks and connections that are being opened.
const RESERVE: usize = 4 * MAX_MEMBERS;

/// Maximum file descriptors reserved for the Raft port, the admin port, outgoing connections and files.
const OTHER_FILES: usize = 2_048;

/// The limits of the gRPC port, in connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    /// Connections with a pipeline or lookups. Topology watches and ping connections each have the same limit.
    pub(crate) clients: usize,
    /// How far replacements of open connections may exceed `clients`, until the old connections close.
    pub(super) overlap: usize,
    /// Refused connections that stay open until the client has read the reason.
    pub(super) refused: usize,
    /// All connections except those for pings. Further ones wait in the kernel's backlog.
    pub(crate) total: usize,
}

impl Capacity {
    /// The limits for `node.max_connections`, lowered to fit into `open_files` file descriptors.
    pub(crate) fn new(max_connections: usize, open_files: usize) -> Self {
        let available = open_files - OTHER_FILES.min(open_files / 4);
        // Each client may also have a watch and a ping connection. The rest is for overlap and the reserve.
        let clients = max_connections.min(available / 4).max(1);
        let overlap = clients.div_ceil(8);
        let held = 2 * (clients + overlap);
        let reserve = available.saturating_sub(held + clients).clamp(1, RESERVE);
        Self {
            clients,
            overlap,
            refused: reserve.div_ceil(4),
            total: held + reserve,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_applies_unchanged_if_there_are_enough_file_descriptors() {
        for max in [1, 24, 1_024, 65_536] {
            let capacity = Capacity::new(max, 1 << 20);
            assert_eq!(capacity.clients, max);
            assert_eq!(capacity.total - 2 * (max + capacity.overlap), RESERVE);
        }
    }

    #[test]
    fn clients_leave_connections_and_file_descriptors_for_others() {
        for open_files in [256, 1_024, 4_096, 20_000, 65_535, usize::MAX] {
            for max in [1, 24, 1_024, 65_536] {
                let capacity = Capacity::new(max, open_files);
                let held = 2 * (capacity.clients + capacity.overlap) + capacity.refused;
                assert!(capacity.total >= held + 24, "{capacity:?}");
                let pings = capacity.clients;
                assert!(capacity.total + pings + 64 <= open_files, "{capacity:?}");
            }
        }
    }
}
