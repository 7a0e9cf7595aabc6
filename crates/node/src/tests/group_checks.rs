//! Groups are checked before their first request, and again every ten seconds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::{groups, members};
use crate::maintenance::groups::Checker;
use gcache_core::cache::LoadError;
use gcache_core::topology::model::group::{CacheGroup, GroupSource};
use gcache_core::topology::place;
use gcache_core::topology::view::View;
use gcache_postgres::{Administration, BoxFuture, Loading, RowCallback};
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, GroupId, NodeId};

/// An origin that reports each checked group. Checks of the table `hangs` never complete.
#[derive(Debug)]
struct RecordingOrigin(mpsc::UnboundedSender<String>);

impl Loading for RecordingOrigin {
    fn load<'a>(
        &'a self,
        _: &'a CacheGroup,
        _: &'a [Bytes],
        _: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(std::future::pending())
    }
}

impl Administration for RecordingOrigin {
    fn check<'a>(&'a self, group: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        let _sent = self.0.send(group.name.to_string());
        Box::pin(async {
            match &group.definition.source {
                GroupSource::Table { table, .. } if table == "hangs" => {
                    std::future::pending().await
                }
                _ => Ok(()),
            }
        })
    }

    fn describe(&self) -> String {
        "mock".into()
    }
}

/// How long a check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates the checker of member `me` in a two-member cluster.
fn checker(me: u64, origin: Arc<RecordingOrigin>, views: watch::Receiver<Arc<View>>) -> Checker {
    Checker::new(
        NodeId(me).into(),
        origin,
        views,
        CHECK_TIMEOUT,
        &Registry::new(),
    )
}

/// Builds a view at `epoch` from pairs of group name and table.
fn view(epoch: u64, names: &[(&str, &str)]) -> Arc<View> {
    let group = |(index, (name, table)): (usize, &(&str, &str))| {
        let mut definition = groups().remove(0).1;
        definition.source = GroupSource::table(table, "k", "v");
        CacheGroup::new(GroupId(index as u32 + 1), (*name).into(), definition)
    };
    let groups = names.iter().enumerate().map(group).collect();
    let table = place(&members(2), None, Epoch(1));
    assert_eq!(table.iter().len(), PARTITIONS);
    Arc::new(View::build("test", Epoch(epoch), members(2), &table, groups).unwrap())
}

#[tokio::test(start_paused = true)]
async fn new_groups_are_checked_at_once_and_all_groups_every_ten_seconds() {
    let (sender, mut checked) = mpsc::unbounded_channel();
    let (views, view_receiver) = watch::channel(view(1, &[]));
    let origin = Arc::new(RecordingOrigin(sender));
    let checker = checker(1, origin, view_receiver);
    let (shutdown, started_at) = (Shutdown::new(), Instant::now());
    let task = tokio::spawn(checker.run(shutdown.clone()));
    let mut next = async || {
        (
            checked.recv().await.unwrap(),
            started_at.elapsed().as_secs(),
        )
    };

    views.send_replace(view(2, &[("a", "t")]));
    assert_eq!(next().await, ("a".into(), 0));
    // Change the epoch, then add a group, then change the first group's table.
    views.send_replace(view(3, &[("a", "t")]));
    views.send_replace(view(4, &[("a", "t"), ("b", "t")]));
    assert_eq!(next().await, ("b".into(), 0));
    views.send_replace(view(5, &[("a", "u"), ("b", "t")]));
    assert_eq!(next().await, ("a".into(), 0));
    assert_eq!(next().await, ("a".into(), 10));
    assert_eq!(next().await, ("b".into(), 10));
    // A node without further views still checks its groups.
    drop(views);
    assert_eq!(next().await, ("a".into(), 20));
    shutdown.begin();
    task.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_secondary_checker_checks_new_groups_at_once_and_all_groups_rarely() {
    let (sender, mut checked) = mpsc::unbounded_channel();
    let (views, view_receiver) = watch::channel(view(1, &[("a", "t")]));
    let checker = checker(2, Arc::new(RecordingOrigin(sender)), view_receiver);
    let (shutdown, started_at) = (Shutdown::new(), Instant::now());
    let task = tokio::spawn(checker.run(shutdown.clone()));
    let mut next = async || {
        (
            checked.recv().await.unwrap(),
            started_at.elapsed().as_secs(),
        )
    };
    assert_eq!(next().await, ("a".into(), 0));
    views.send_replace(view(2, &[("a", "t"), ("b", "t")]));
    assert_eq!(next().await, ("b".into(), 0));
    assert_eq!(next().await, ("a".into(), 300));
    assert_eq!(next().await, ("b".into(), 300));
    shutdown.begin();
    task.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_group_waits_for_one_check_and_not_for_those_of_all_others() {
    let (sender, mut checked) = mpsc::unbounded_channel();
    let names: Vec<_> = (0..40).map(|group| format!("group-{group}")).collect();
    let mut all: Vec<_> = names.iter().map(|name| (name.as_str(), "hangs")).collect();
    let (views, view_receiver) = watch::channel(view(1, &all));
    let origin = Arc::new(RecordingOrigin(sender));
    let checker = checker(1, origin, view_receiver);
    let (shutdown, started_at) = (Shutdown::new(), Instant::now());
    let task = tokio::spawn(checker.run(shutdown.clone()));
    assert_eq!(checked.recv().await.as_deref(), Some("group-0"));
    all.push(("new", "t"));
    views.send_replace(view(2, &all));
    while checked.recv().await.as_deref() != Some("new") {}
    assert_eq!(started_at.elapsed(), CHECK_TIMEOUT);
    shutdown.begin();
    task.await.unwrap();
}
