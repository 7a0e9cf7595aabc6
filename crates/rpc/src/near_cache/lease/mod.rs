//! The frontend's end of the near cache: its entries, and the lease stream of each pipeline.
//!
//! [`gcache_core::near_cache`] has the protocol. A read is served from the [`NearCache`] without a pipeline. A miss registers
//! a [`Fill`] with the `Lessee` of the owner's pipeline, whose connection task runs the `Session` that renews the
//! lease and applies recalls.

mod entries;
mod lessee;
mod session;

pub use self::entries::{LocalHit, NearCache, Stored};
pub use self::lessee::Fill;
pub(crate) use self::lessee::Lessee;
pub(crate) use self::session::{Session, Ticket};
