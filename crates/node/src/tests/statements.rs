//! The three paths that serve a statement group's entries make the same decisions.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::advance;

use super::near_cache::view_with;
use super::*;
use crate::topology_source::cover_fixed_view;
use gcache_core::changes::After;
use gcache_core::topology::model::group::GroupSource;
use gcache_rpc::pipeline::local::StatementEntry;
use gcache_rpc::proto::Via;
use gcache_sql::model::admission::Admission;
use gcache_sql::model::keys::{DependencyId, Format, ResultKey, Stamp, version_key};
use gcache_sql::{Derivation, Statements};

const STATEMENT: u64 = 7;
const DEPENDENCY: u64 = 8;

/// A view in which the group's only statement is admitted, or else withdrawn.
fn statement_view(is_admitted: bool) -> Arc<View> {
    let rows = view_with("follow = true\nmax_staleness = '1s'", 1);
    let mut group = CacheGroup::clone(rows.cache_group(GROUP).unwrap());
    let texts = [("s".to_owned(), "SELECT v FROM t".to_owned())];
    group.definition.source = GroupSource::Statements(Arc::new(Statements::new(texts.into())));
    let admission = Admission {
        id: STATEMENT,
        fingerprint: 0,
        dependencies: vec![DEPENDENCY],
    };
    let admissions = is_admitted.then(|| ("s".to_owned(), admission));
    group.derivation = Some(Arc::new(Derivation {
        admissions: Some(admissions.into_iter().collect()),
        ..Derivation::new(Vec::new(), BTreeMap::new(), Vec::new())
    }));
    let table = place(&members(1), None, Epoch(1));
    let view = View::build("test", Epoch(1), members(1), &table, vec![group]).unwrap();
    Arc::new(view.with_changes(rows.changes().clone()))
}

/// A node that has cached a version and a result, and their keys.
async fn warm_node() -> (TestNode, [String; 2]) {
    let (node, view) = (test_node(1, 10), statement_view(true));
    cover_fixed_view(node.changes.coverage(), &view, node.clock.now());
    node.views.send_replace(view);
    let result = ResultKey {
        format: Format::Table,
        stamp: Some(Stamp {
            derivation: STATEMENT,
            digest: 1,
        }),
        request: "s",
    };
    let version = version_key(DependencyId::Admitted(DEPENDENCY), [].into_iter());
    let keys = [version, result.encode().to_vec()].map(|it| String::from_utf8(it).unwrap());
    for key in &keys {
        assert_eq!(status(&node.get(key).await), Status::Ok);
    }
    (node, keys)
}

fn is_local_hit(node: &TestNode, key: &str, after: Option<After>) -> bool {
    let read = StatementEntry {
        cluster: "test",
        epoch: Epoch(1),
        group: GROUP,
        key: key.as_bytes(),
        after,
    };
    node.path.statement_hit(read).is_some()
}

/// Whether the batched, the local and the general path serve the key as an unmarked hit.
async fn hits(node: &TestNode, key: &str) -> [bool; 3] {
    let (view, hash) = (node.path.view(), KeyHash::of(GROUP, key.as_bytes()));
    let batched = (node.path.hits(&view, std::iter::once(hash)))
        .serve(&call(Op::Get, Role::Owner), key.as_bytes());
    let (local, general) = (is_local_hit(node, key, None), node.get(key).await.answer);
    let is_hit = (general.status(), general.via(), general.detail) == (Status::Ok, Via::Hit, 0);
    [batched.is_some(), local, is_hit]
}

#[tokio::test(start_paused = true)]
async fn no_path_serves_the_entries_of_a_withdrawn_statement() {
    let (node, keys) = warm_node().await;
    for is_admitted in [true, false] {
        node.views.send_replace(statement_view(is_admitted));
        for key in &keys {
            assert_eq!(hits(&node, key).await, [is_admitted; 3], "{key:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_path_serves_an_unmarked_entry_without_a_lease_or_a_recent_barrier() {
    let (isolated, keys) = warm_node().await;
    isolated.node_lease.set(isolated.clock.now(), Epoch(1));
    for key in &keys {
        assert_eq!(hits(&isolated, key).await, [false; 3], "{key:?}");
    }
    let (behind, _) = warm_node().await;
    advance(Duration::from_secs(1)).await;
    for key in &keys {
        assert_eq!(hits(&behind, key).await, [false; 3], "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_version_waits_for_a_barrier() {
    let (node, keys) = warm_node().await;
    let served = keys.map(|key| is_local_hit(&node, &key, Some(After::Now)));
    assert_eq!(served, [false, true]);
}
