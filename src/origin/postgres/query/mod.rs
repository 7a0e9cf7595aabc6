//! Plans a group's statement and runs it for a batch of keys.

pub(super) mod batch;
mod bisect;
pub(super) mod key_casts;
pub(super) mod key_column;
pub(super) mod keys;
pub(super) mod listed;
pub(super) mod load;
pub(super) mod one_shot;
pub(super) mod plan;
pub(super) mod plan_cache;
pub(super) mod results;
pub(super) mod row_budget;
pub(super) mod schema;
pub(super) mod send;
pub(super) mod settings;
pub(super) mod statement;
mod table;
mod uncastable;
