//! Each layer rule catches its violations, and accepts correct code.

use super::*;

#[test]
fn an_import_upwards_or_sideways_is_caught() {
    for (path, text, caught) in [
        ("src/cache/shard.rs", "use crate::origin::Origin;", true),
        ("src/cache/shard.rs", "use crate::{ids::NodeId, rpc};", true),
        (
            "src/cache/shard.rs",
            "fn f() { crate::admin::serve(); }",
            true,
        ),
        ("src/hash.rs", "use super::origin::Origin;", true),
        (
            "src/cache/shard.rs",
            "use super::super::origin::Origin;",
            true,
        ),
        ("src/cache/mod.rs", "use super::origin::Origin;", true),
        (
            "src/origin/mod.rs",
            "use crate::discovery::Discovery;",
            true,
        ),
        ("src/node/mod.rs", "use crate::frontend::Frontend;", true),
        ("src/node/mod.rs", "use crate::dev;", true),
        ("src/main.rs", "use gcache::fuzz;", true),
        ("src/main.rs", "use gcache::cli;", false),
        (
            "src/cli.rs",
            "use crate::{config::{self, load}, dev, node::Node};",
            false,
        ),
        ("src/dev.rs", "use crate::{frontend, node};", false),
        (
            "src/cache/mod.rs",
            "use crate::hash::KeyHash; // crate::origin",
            false,
        ),
        (
            "src/origin/mod.rs",
            "use crate::{clock::Clock, cache, origin::memory};",
            false,
        ),
        ("src/cache/shard.rs", "use super::entry::Entry;", false),
        (
            "src/statements/matching/list.rs",
            "use crate::topology::View;",
            true,
        ),
        ("src/keys.rs", "use crate::topology::View;", true),
        ("src/topology/mod.rs", "use crate::statements;", false),
        ("src/novel.rs", "", true),
        ("tests/it/main.rs", "use gcache::node;", false),
    ] {
        let violations = imports_go_downwards(&[File::new(path, text)]);
        assert_eq!(
            !violations.is_empty(),
            caught,
            "{path}: {text} {violations:?}"
        );
    }
}

#[test]
fn a_confined_crate_elsewhere_is_caught() {
    for (path, text, caught) in [
        ("src/node/mod.rs", "use raft::eraftpb::Message;", true),
        ("src/node/mod.rs", "fn f(m: raft::Config) {}", true),
        ("src/node/mod.rs", "use hashlru::Cache;", true),
        ("src/raft/driver.rs", "use raft::RawNode;", false),
        ("src/node/mod.rs", "use crate::raft::Handle;", false),
        ("src/node/mod.rs", "use crate::{ids, raft::Handle};", false),
        (
            "src/node/mod.rs",
            "use crate::raft;\nfn f(h: raft::Handle) {}",
            false,
        ),
    ] {
        let violations = crates_stay_where_they_belong(&[File::new(path, text)]);
        assert_eq!(
            !violations.is_empty(),
            caught,
            "{path}: {text} {violations:?}"
        );
    }
}

#[test]
fn a_node_that_could_forward_a_lookup_is_caught() {
    for (path, text, caught) in [
        (
            "src/node/read.rs",
            "use crate::rpc::pipeline::Pipeline;",
            true,
        ),
        (
            "src/node/loader.rs",
            "use crate::rpc::proto::cache_client::CacheClient;",
            true,
        ),
        (
            "src/node/moves/stream.rs",
            "use crate::rpc::proto::cache_client::CacheClient;",
            false,
        ),
        ("src/node/moves/source.rs", "fn f(p: &Pipeline) {}", true),
        (
            "src/node/read.rs",
            "use crate::rpc::pipeline::Target; // no Pipeline",
            false,
        ),
        (
            "src/frontend/route.rs",
            "use crate::rpc::pipeline::Pipeline;",
            false,
        ),
    ] {
        let violations = nodes_look_nothing_up_at_nodes(&[File::new(path, text)]);
        assert_eq!(
            !violations.is_empty(),
            caught,
            "{path}: {text} {violations:?}"
        );
    }
}

#[test]
fn impure_code_in_the_pure_layer_is_caught() {
    for (path, text, caught) in [
        ("src/cache/shard.rs", "use std::time::Instant;", true),
        (
            "src/config/mod.rs",
            "fn f() { std::fs::read(\"x\"); }",
            true,
        ),
        (
            "src/cache/flight.rs",
            "fn f() { tokio::spawn(async {}); }",
            true,
        ),
        (
            "src/cache/flight.rs",
            "use tokio::sync::Notify; use std::time::Duration;",
            false,
        ),
        (
            "src/config/mod.rs",
            "#[cfg(test)]\nmod tests { use std::fs::read; }",
            false,
        ),
        ("src/net.rs", "use std::net::TcpStream;", false),
        (
            "src/loadgen/pace.rs",
            "//! When to send. Pure.\nuse tokio::time::Instant;",
            true,
        ),
    ] {
        let violations = pure_code_is_pure(&[File::new(path, text)]);
        assert_eq!(
            !violations.is_empty(),
            caught,
            "{path}: {text} {violations:?}"
        );
    }
}
