//! Shared code with which tests and benchmarks start and query processes.
//!
//! `tests/it`, `bench/cluster` and `bench/rivals` each compile it as a module (`#[path]`). As a crate it would depend
//! on the library, and the library's unit tests would wait until both are compiled.

pub(crate) mod address;
pub(crate) mod asked;
pub(crate) mod builder;
pub(crate) mod changes;
pub(crate) mod cloud_map;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod place;
pub(crate) mod postgres;
pub(crate) mod privilege;
pub(crate) mod proc;
pub(crate) mod process;
pub(crate) mod processes;
pub(crate) mod relay;
pub(crate) mod resp;
pub(crate) mod rows;
pub(crate) mod wait;
