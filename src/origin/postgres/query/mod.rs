//! Plans a group's statement and runs it for a batch of keys.

pub(super) mod batch;
pub(super) mod keys;
pub(super) mod load;
pub(super) mod memory;
pub(super) mod one_shot;
pub(super) mod plan;
pub(super) mod plan_cache;
pub(super) mod send;
pub(super) mod statement;
