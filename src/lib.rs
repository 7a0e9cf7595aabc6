//! gcache is a distributed read-through cache for PostgreSQL.
//!
//! **The product is the `gcache` executable**; start with `README.md`. This library is its implementation. The public
//! API stays as released and gains nothing, so later settings and group options need the executable.
//!
//! # Embedding
//!
//! | Task | API |
//! |---|---|
//! | Read settings and groups | [`config::load`], [`config::read_groups`] |
//! | Provide rows | [`origin::open_postgres`], [`origin::embedded`], or your own [`origin::Origin`] |
//! | Run a whole cluster in this process | [`dev::start`] |
//! | Run one role | [`node::start`], [`frontend::start`] |
//! | Stop | [`shutdown::Shutdown`] |
//!
//! Modules that these do not need are hidden from the documentation. `./justw doc` shows everything.

// # Reading the source
//
// docs/architecture.md explains the design. Each layer imports only from those below it (tests/house/layers.rs):
//
//     main, cli, dev   commands and wiring
//     roles            node, frontend, loadgen
//     adapters         rpc, origin, raft, ...: one external dependency each
//     pure logic       cache, topology, changes, ...: no I/O, clock or tasks, so the simulator runs it unchanged
//
// `src/compat/` implements the released Rust API on top of these. The executable uses `RuntimeConfig`,
// `GroupDefinition`, `LogCommand` and `Backend` instead.
//
// ## A GET
//
// 1. `src/frontend/http/service.rs` or `src/frontend/resp/connection.rs` receives the request, and
//    `src/frontend/request/` authorizes and validates it.
// 2. `src/frontend/route.rs` tries the near cache, then finds the key's owner in the topology view.
// 3. `src/rpc/pipeline/mod.rs` batches the call onto that node's gRPC stream, which `src/node/request/service.rs` serves.
// 4. `src/node/request/read.rs` checks that the node may serve the key (`src/ownership/`), and looks it up in
//    `src/cache/`. A hit ends here.
// 5. Concurrent misses share one load (`src/cache/flight.rs`). `src/node/request/loader.rs` batches loads, and
//    `src/origin/postgres/query/load.rs` runs the query.
// 6. `src/frontend/request/marks.rs` derives `Cache-Status` from the response.
//
// Plain reads take fast paths, each of which must handle or decline every read option: `src/frontend/http/get.rs`,
// `src/frontend/resp/schedule/plain.rs`, `src/frontend/route/lookups.rs` and `src/node/request/read/hits.rs`.
//
// ## A WAL change (groups with `follow`)
//
// 1. One node, the reader, receives logical replication (`src/origin/postgres/changes/`), which
//    `src/changes/pgoutput/` decodes into keys.
// 2. `src/changes/reader/`, driven by `src/node/changes/reader/`, holds them until the commit is visible.
// 3. `src/node/changes/hub.rs` sends them over `src/rpc/changes/mod.rs` to `src/node/changes/subscriber.rs` on their owners.
// 4. `src/node/request/invalidate/batch.rs` invalidates them in the cache, and `src/node/request/near_cache/trackers/` in the frontends'
//    near caches. An explicit delete does the same through `src/node/request/invalidate/delete.rs`.
// 5. Barriers in the same stream record how current each node is (`src/changes/coverage/`).
//
// ## A topology change
//
// The leader (`src/topology/leader/`) or an operator (`src/node/control/operate.rs`) proposes a command.
// `src/raft/driver/` commits it, `src/topology/state/apply/` applies it, and `src/node/member/raft_link.rs` publishes the
// new view, which frontends receive in `src/frontend/topology_watcher.rs`.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

// The project's own builds have the feature `simulation`, and document and lint every module.

// Pure logic.
pub mod ids;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod hash;

pub mod cache;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod overload;

pub mod topology;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod membership;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod ownership;

#[cfg(feature = "simulation")]
pub mod changes;

#[cfg(not(feature = "simulation"))]
#[expect(unreachable_pub, reason = "its items are public for the simulator")]
mod changes;

#[cfg(feature = "simulation")]
pub mod near_cache;

#[cfg(not(feature = "simulation"))]
#[expect(unreachable_pub, reason = "its items are public for the simulator")]
mod near_cache;

pub mod config;

mod escape;

mod sql_lexer;

mod version;

#[cfg(any(test, feature = "fuzz"))]
mod property;

// Adapters.
pub mod clock;

mod file;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod security;

pub mod net;

pub mod shutdown;

pub mod telemetry;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod trace;

pub mod metrics;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod machine;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod http;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod client;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod admin;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod rpc;

pub mod origin;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod discovery;

#[cfg(feature = "cloud-map")]
mod aws;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod identity;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod raft;

// Roles.
pub mod node;

pub mod frontend;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod loadgen;

// Wiring.
pub mod dev;

#[cfg_attr(not(feature = "simulation"), doc(hidden))]
pub mod cli;

#[cfg_attr(test, expect(deprecated, reason = "the adapters use each other"))]
mod compat;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
