//! The long-running commands: `serve`, `node`, `frontend`, `proxy` and `dev`.

pub(super) mod combined;
mod control;
pub(super) mod dev;
pub(super) mod frontend;
mod groups_file;
pub(super) mod node;
mod process;
pub(super) mod proxy;
mod proxy_files;
pub(super) mod reload;
mod repair;
