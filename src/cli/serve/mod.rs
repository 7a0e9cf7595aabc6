//! The long-running commands: `node`, `frontend` and `dev`.

mod bootstrap;
mod control;
pub(super) mod dev;
pub(super) mod frontend;
pub(super) mod node;
mod process;
