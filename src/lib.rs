//! gcache is a distributed read-through cache for PostgreSQL.
//!
//! **The product is the `gcache` executable**; start with `README.md`. This library is its implementation, and has
//! no stable API.

// # Reading the source
//
// docs/internals/architecture.md explains the design. Each layer imports only from those below it
// (tests/house/layers.rs):
//
//     main, cli, dev   commands and wiring
//     roles            node, frontend, proxy, loadgen
//     adapters         rpc, origin, raft, ...: one external dependency each
//     pure logic       cache, topology, changes, ...: no I/O, clock or tasks, so the simulator runs it unchanged
//
// docs/internals/architecture.md#terms defines the vocabulary.
//
// ## A GET
//
// Fast paths serve reads without options such as `Gcache-After`. Each must handle or decline every new option.
//
// 1. `src/frontend/http/service.rs` (fast path: `get.rs`) or `src/frontend/resp/connection.rs` (fast path:
//    `schedule/plain.rs`) receives the request. `src/frontend/request/` authorizes and validates it.
// 2. `src/frontend/route.rs` tries the near cache, sheds excess load, finds the key's owner in the topology view, and
//    fails over to its standby, then to a last resort. `route/lookups.rs` does that for multi-get and RESP batches.
// 3. `src/rpc/pipeline/` batches the call onto the node's gRPC stream, served by `src/node/request/service/session.rs`,
//    which first tries the fast path for hits, `src/node/request/read/hits.rs`.
// 4. `src/node/request/read.rs` validates the call. For both paths, `read/decision.rs` checks that the node may serve
//    the key (`src/ownership/`) and that a followed group is current. `read/lookup.rs` looks the key up in
//    `src/cache/`. A hit ends here.
// 5. Concurrent misses share one load (`src/cache/flight.rs`). `src/node/request/loader.rs` batches loads, and
//    `loader/call.rs` passes them to the origin: `src/origin/database.rs`, which queries in
//    `load/execute.rs`.
// 6. `src/cache/load_permit.rs` stores the row and wakes the waiters, whose responses `Deferred` in `read.rs`
//    completes.
// 7. `src/frontend/request/cache_status.rs` derives `Cache-Status` from the response.
//
// ## A statement read (`GCACHE.QUERY`)
//
// A result is cached under the *versions* of its dependencies: entries with random bits, which a changed row deletes.
//
// 1. `src/frontend/resp/query.rs` parses the command, and `src/statements/matching/index.rs` finds the statement of its SQL.
// 2. `src/frontend/route/statements.rs` reads the versions, and then the result under their digest. Each read takes
//    steps 2 to 4 of a GET. In `gcache serve`, `src/node/request/read/statement_hit.rs` serves hits without a message.
// 3. On every path, `src/node/request/read/decision.rs` classifies the key as a row, a version or a result
//    (`src/entry_key.rs`). **`plan_entry` in `src/changes/entry_plan.rs` decides whether its entry may be served**: the
//    statement must be admitted, and the change stream current enough for the read (`src/changes/read_plan.rs`).
// 4. `src/node/request/loader.rs` creates a missing version without a query.
// 5. For a missing result, `src/frontend/payoff.rs` has decided whether a load pays. The owner tries to revalidate the
//    previous result (`src/node/request/loader/revalidate.rs`), and otherwise runs the statement in
//    `src/origin/load/results.rs`.
// 6. The frontend returns the result if its versions vouch for it (`src/statements/model/versions.rs`). Otherwise it replies
//    with null, and the hook queries the database.
//
// ## A read through the proxy
//
// 1. `src/proxy/session/relay.rs` forwards a connection's messages, and passes each statement to the read machine.
// 2. `src/proxy/read/machine.rs` decides: it holds a read that `src/proxy/policy/` finds costly, has `src/proxy/check/`
//    test the session and the privileges, requests `GCACHE.QUERY`, and then answers the read or forwards it.
//
// ## A WAL change (groups with `follow`)
//
// 1. `src/node/changes/roles.rs` starts the reader on one node. `src/origin/replication/stream.rs` receives
//    logical replication and decodes it (`src/changes/pgoutput/`) for the event loop,
//    `src/node/changes/reader/driver/`.
// 2. The state machine in `src/changes/reader/` waits until the commit is visible. A row then yields keys, a mapping
//    query that returns keys (`src/node/changes/reader/jobs.rs`), or a reset of the group, which is a topology change
//    (`src/node/changes/reader/commit.rs`). `src/changes/reader/delivery.rs` routes each key to its owner, with
//    retries.
// 3. Every node's `src/node/changes/subscriber.rs` has a stream (`src/rpc/changes/`) to the reader's node, where
//    `src/node/changes/service.rs` attaches it to `hub.rs`.
// 4. `src/node/request/invalidate/batch.rs` passes each key to `delete.rs`, as for a client's delete. That invalidates
//    it in the cache and, through `src/node/near_cache/`, in the frontends. The node acknowledges the keys, and
//    the reader then confirms the WAL position to PostgreSQL.
// 5. The subscriber also requests barriers (`src/changes/reader/barriers.rs`): stream messages that prove that all
//    earlier commits have been delivered. `src/changes/coverage/` records them. Without a recent one,
//    `src/node/request/read/followed.rs` marks reads `behind` or reads the primary.
//
// ## A topology change
//
// The leader (`src/topology/leader/`) or an operator (`src/node/control/operator.rs`) proposes a command.
// `src/raft/driver/` commits it, `src/topology/state/apply/` applies it, and `src/node/member/raft_link.rs` publishes
// the new view, which frontends receive in `src/frontend/topology_watcher.rs`.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

// Pure logic.
pub mod ids;

pub mod hash;

pub mod cache;

pub mod overload;

pub mod topology;

pub mod membership;

pub mod ownership;

pub mod changes;

pub mod near_cache;

pub mod statements;

pub mod config;

pub mod entry_key;

mod escape;

mod keys;

mod resp_reply;

mod sql_lexer;

mod sql_names;

mod token_proof;

mod version;

#[cfg(any(test, feature = "fuzz"))]
mod property;

// Adapters.
pub mod clock;

mod file;

pub mod security;

pub mod net;

pub mod shutdown;

mod sock_diag;

mod task;

pub mod telemetry;

pub mod trace;

pub mod metrics;

pub mod machine;

pub mod http;

pub mod client;

pub mod admin;

pub mod rpc;

pub mod origin;

pub mod discovery;

#[cfg(feature = "cloud-map")]
mod aws;

pub mod identity;

pub mod raft;

// Roles.
pub mod node;

pub mod frontend;

mod proxy;

pub mod loadgen;

// Wiring.
mod startup;

mod dev;

pub mod cli;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;

#[cfg(all(feature = "counts", not(test)))]
#[path = "../bench/micro/counts/fixtures.rs"]
pub mod counts;
