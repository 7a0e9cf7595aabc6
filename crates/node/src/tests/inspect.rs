//! Group inspection: timeouts, queue limits, and validation of text that ends up in SQL.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tonic::Code;

use super::groups;
use crate::diagnostics::inspect::Inspector;
use gcache_core::cache::LoadError;
use gcache_core::topology::commands::{Command, GroupRef};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::group::{CacheGroup, GroupSource};
use gcache_core::topology::model::rules::MAX_GROUPS;
use gcache_postgres::{Administration, Backend, BoxFuture, Loading, RowCallback};
use gcache_rpc::control_proto::CheckGroupsReply;
use gcache_runtime::config::{Layers, RuntimeConfig, load_layers};

/// An origin whose group checks never complete.
#[derive(Debug, Default)]
struct HangingOrigin {
    called: Notify,
}

impl Loading for HangingOrigin {
    fn load<'a>(
        &'a self,
        _: &'a CacheGroup,
        _: &'a [Bytes],
        _: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(std::future::pending())
    }
}

impl Administration for HangingOrigin {
    fn check<'a>(&'a self, _: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        self.called.notify_one();
        Box::pin(std::future::pending())
    }

    fn describe(&self) -> String {
        "mock".into()
    }
}

fn config() -> RuntimeConfig {
    let layers = Layers {
        sets: vec!["origin.timeout=4s".into(), "node.max_deadline=10s".into()],
        ..Layers::default()
    };
    load_layers(&layers).unwrap().config
}

fn inspector() -> (Inspector, Arc<HangingOrigin>) {
    let origin = Arc::new(HangingOrigin::default());
    let dyn_origin: Arc<dyn Backend> = Arc::<HangingOrigin>::clone(&origin);
    (Inspector::new(dyn_origin, &config()), origin)
}

fn definition() -> GroupDefinition {
    groups().remove(0).1
}

fn command(upserts: Vec<(Arc<str>, GroupDefinition)>) -> Bytes {
    let command = Command::upsert(0, upserts);
    command.encode()
}

fn command_with_groups(count: usize) -> Bytes {
    command(
        (0..count)
            .map(|i| (format!("g{i}").into(), definition()))
            .collect(),
    )
}

fn unchecked(reply: &CheckGroupsReply) -> Vec<&str> {
    let groups = reply.groups.iter();
    groups.map(|group| group.unchecked.as_str()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_origin_times_out_at_the_deadline() {
    let (inspector, _) = inspector();
    let started_at = tokio::time::Instant::now();
    let reply = inspector.check(&command_with_groups(5)).await.unwrap();
    assert!(
        started_at.elapsed() <= Duration::from_millis(10_100),
        "{:?}",
        started_at.elapsed()
    );
    let reasons = unchecked(&reply);
    assert_eq!(reasons.len(), 5);
    assert!(
        reasons[..3]
            .iter()
            .all(|reason| reason.contains("did not respond in time")),
        "{reasons:?}"
    );
    assert!(
        reasons[3..]
            .iter()
            .all(|reason| reason.contains("the 10s timeout for checking all groups")),
        "{reasons:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_request_queue_is_limited() {
    let (inspector, origin) = inspector();
    let single = command_with_groups(1);
    let requests: Vec<_> = (0..9)
        .map(|_| {
            let (inspector, single) = (inspector.clone(), single.clone());
            tokio::spawn(async move { inspector.check(&single).await })
        })
        .collect();
    origin.called.notified().await;
    tokio::task::yield_now().await;
    let error = inspector.check(&single).await.unwrap_err();
    assert_eq!(error.code(), Code::ResourceExhausted);
    for request in requests {
        let _result = request.await.unwrap();
    }
    inspector
        .check(&single)
        .await
        .expect("the queue has drained");
}

#[tokio::test]
async fn an_invalid_group_never_reaches_a_sql_statement() {
    let (inspector, _) = inspector();
    let mut injected = definition();
    injected.source = GroupSource::table("t\" WHERE false; DROP TABLE t; --", "k", "v");
    for (command, expected) in [
        (command(vec![("g".into(), injected)]), "table"),
        (
            command(vec![("No Name".into(), definition())]),
            "is not a valid group name",
        ),
        (
            command_with_groups(MAX_GROUPS + 1),
            "exceed the limit of 256",
        ),
        (
            Command::ResetGroup(GroupRef::Name("g".into())).encode(),
            "only groups",
        ),
        (Bytes::from_static(b"\xff"), "malformed"),
    ] {
        let error = inspector.check(&command).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        assert!(error.message().contains(expected), "{error}");
    }
}
