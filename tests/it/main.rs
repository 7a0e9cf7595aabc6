//! Integration tests: real `gcache` processes on loopback, driven over real HTTP and gRPC.
//!
//! | Module | What it tests |
//! |---|---|
//! | [`http`] | what a client sees: values, keys, bodies, deadlines, slow and greedy clients, gRPC |
//! | [`resp`] | the Redis protocol port: commands, ordering, tokens, limits, drain |
//! | [`near_cache`] | local hits at frontends, and invalidations that reach them through faults |
//! | [`postgres`] | PostgreSQL as the origin: values, login, failures, schema changes, group checks |
//! | [`control`] | the control plane: bootstrap, seeds, moves, Raft storage, operators, upgrades |
//! | [`faults`] | nodes, links and disks that fail under load, and histories with every fault |
//! | [`security`] | authentication: certificates between processes, client tokens |
//! | [`cli`] | the executable: commands, usage errors, exit codes, `dev`, `loadgen`, SIGTERM |
//! | [`compat`] | behavior, public surface and stored data of releases |
//! | [`harness`] | test fixtures, built on [`testkit`], which benchmarks use too |
//!
//! Each test reserves its own block of loopback addresses and starts its processes there, on the
//! standard ports, as ECS tasks do. Tests share nothing, so they run in parallel.
//! Tests do not sleep: [`testkit::wait`] waits for a condition, with a timeout.
//!
//! A test that fails shows the log of every process it started.

mod harness;
#[expect(dead_code, reason = "only benchmarks use some of it")]
#[path = "../../testkit/mod.rs"]
mod testkit;

// `cfg(test)` makes Clippy treat claims, which tests call, as test code too.
#[cfg(test)]
mod cli;
#[cfg(test)]
mod compat;
mod control;
mod faults;
#[cfg(test)]
mod http;
#[cfg(test)]
mod near_cache;
mod operations;
mod postgres;
#[cfg(test)]
mod resp;
mod security;
