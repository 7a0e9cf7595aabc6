//! Released paths of `rpc` modules that have moved.

pub use crate::overload::shares;
pub use crate::rpc::transfer as hand_over;

/// The released path of `rpc::pipeline::core_balance`.
pub mod crowded {
    pub use crate::rpc::pipeline::core_balance::*;
}

/// The released path of `rpc::pipeline::outbox`.
pub mod outbox {
    pub use crate::rpc::pipeline::outbox::{
        BatchLimits, ControlFields as Ahead, Frame, Outbox, OutboxStream as Sending,
        QueueFilter as Review, QueuePolicy as Care, Recall, SendMetrics as Sent, outbox,
    };
}

/// The released path of `rpc::pipeline::parts`.
pub mod parts {
    pub use crate::rpc::pipeline::parts::*;
}

/// The released path of `rpc::pipeline::unsent`.
pub mod unsent {
    pub use crate::rpc::pipeline::unsent::*;
}

/// The released path of `rpc::control::leader`.
pub mod leader {
    pub use crate::rpc::control::leader::*;
}

/// The released path of `rpc::server::cluster_header`.
pub mod meant {
    pub use crate::rpc::server::cluster_header::*;
}

/// The released path of `rpc::near_cache::loans`.
pub mod borrowing {
    pub use crate::rpc::near_cache::loans::{
        LoanSettings as Terms, PendingLoan as Wish, PipelineLoans as Borrowing,
    };
}
