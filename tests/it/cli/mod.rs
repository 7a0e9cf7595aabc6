//! The executable: its commands, usage errors and exit codes.

mod bad_address;
mod bad_input;
mod client_commands;
mod demo;
mod dev;
mod escaping;
mod file_origin;
mod find_dev;
mod input;
mod install;
mod kubernetes;
mod limits;
mod loadgen;
mod resp_port;
mod shutdown;
mod sidecar;
