//! Released lists of the metric catalog, whose lengths are part of their types. Pure.

use crate::metrics::catalogue::{COMPONENTS, Part};

/// The first eight components. [`all`](crate::metrics::catalogue::all) includes the metrics of later ones.
pub const PARTS: [Part; 8] = *COMPONENTS
    .first_chunk()
    .expect("components are only appended");

/// The values of the `method` label, without those of later gRPC services.
pub const METHODS: [&str; 17] = [
    "CheckGroups",
    "Commit",
    "Demand",
    "Enter",
    "Explain",
    "Followers",
    "Get",
    "HandOver",
    "Pipeline",
    "Reach",
    "Remove",
    "Renew",
    "Settle",
    "Status",
    "Transfer",
    "Watch",
    "other",
];
