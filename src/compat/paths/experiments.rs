//! Released paths of `loadgen::experiments` modules that have been renamed.

/// The released path of `loadgen::experiments::sample`.
pub mod sight {
    pub use crate::loadgen::experiments::sample::{
        Cluster, ClusterSample as Look, Node, NodeMetrics as Figures, longest_wait,
    };
}
