//! The paths that are counted.

use anyhow::Context;

use crate::measure::Meter;
use crate::{changes, engine, trace, wire};

/// A path, with enough operations that one-time costs are negligible.
#[derive(Debug)]
pub(crate) struct Path {
    /// Its name in the baseline.
    pub(crate) name: &'static str,
    /// Operations of a run.
    pub(crate) operations: usize,
    /// Runs that many, between [`Meter::begin`] and [`Meter::end`].
    pub(crate) run: fn(usize, &Meter),
}

/// Every path.
pub(crate) const PATHS: [Path; 22] = [
    // Routing a key to its owner.
    path("view.look_up", 50_000, engine::look_up),
    // A fresh entry.
    path("engine.get", 50_000, engine::get),
    // A miss whose load completes and is stored.
    path("engine.insert", 20_000, engine::insert),
    // The same with an eviction.
    path("engine.insert_evicting", 20_000, engine::insert_evicting),
    // A caller that joins a flight, and leaves it.
    path("flight.join", 50_000, engine::join),
    // A whole flight with one waiter, and the invalidation of its entry.
    path("flight.land", 20_000, engine::land),
    // A call for a cached key over its own message.
    path("node.hit", 2_000, wire::node_hit),
    // Sixteen such calls in one message; an operation is one call.
    path("node.hit_of_16", 16_000, wire::node_hit_of_16),
    // Both again for a group that follows the database and is current.
    path("node.followed_hit", 2_000, wire::node_followed_hit),
    path(
        "node.followed_hit_of_16",
        16_000,
        wire::node_followed_hit_of_16,
    ),
    // A hit from any gRPC client.
    path("node.unary_hit", 2_000, wire::node_unary_hit),
    // A GET of a key that its node has cached.
    path("frontend.hit", 2_000, wire::frontend_hit),
    // The same over RESP, and one of sixteen pipelined GETs.
    path("frontend.resp_hit", 2_000, wire::frontend_resp_hit),
    path(
        "frontend.resp_hit_of_16",
        16_000,
        wire::frontend_resp_hit_of_16,
    ),
    // All three again for a key in the near cache.
    path("frontend.local_hit", 2_000, wire::frontend_local_hit),
    path(
        "frontend.resp_local_hit",
        2_000,
        wire::frontend_resp_local_hit,
    ),
    path(
        "frontend.resp_local_hit_of_16",
        16_000,
        wire::frontend_resp_local_hit_of_16,
    ),
    // `GCACHE.QUERY` with two dependencies, in a process that has a frontend and its node.
    path("statement.hit", 2_000, wire::statement_hit),
    // The same with a new argument, and an origin that responds at once.
    path("statement.miss", 2_000, wire::statement_miss),
    // A commit of one updated row, in the reader.
    path("statement.changed_row", 16_000, changes::changed_row),
    // The sampling decision of a frontend and a node, with tracing off.
    path("trace.off", 50_000, trace::off),
    // The same with a collector, for a request that is not traced.
    path("trace.not_sampled", 50_000, trace::not_sampled),
];

const fn path(name: &'static str, operations: usize, run: fn(usize, &Meter)) -> Path {
    Path {
        name,
        operations,
        run,
    }
}

/// Finds a path by its name.
pub(crate) fn find(name: &str) -> anyhow::Result<&'static Path> {
    let found = PATHS.iter().find(|path| path.name == name);
    found.with_context(|| {
        let names: Vec<_> = PATHS.iter().map(|path| path.name).collect();
        format!("there is no path {name:?}, but {}", names.join(", "))
    })
}
