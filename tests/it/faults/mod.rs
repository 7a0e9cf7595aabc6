//! Failures of nodes, links and disks in a serving cluster, and its recovery.

mod directories;
mod frozen_node;
mod histories;
mod hot_keys;
mod isolation;
mod killed_node;
mod leases;
mod lost_nodes;
mod members;
mod partitions;
mod restarts;
mod slow_node;
mod soak;
mod stalled_disk;
mod stopping_node;
