//! Entries that a frontend holds while their keys get another owner, which does not know of them.

use gcache_core::topology::model::member::MemberStatus::Down;
use nix::sys::signal::Signal;

use super::fixture::{Fixture, near_group};
use crate::testkit::builder::Builder;
use crate::testkit::processes::name;

#[tokio::test]
async fn a_delete_at_the_new_owner_is_never_followed_by_the_old_owners_value() {
    let mut f = Fixture::start(Builder::new(3).build(), &near_group("rows")).await;

    let held = f.hold("rows").await;
    let joiner = f.cluster.another();
    f.cluster.run(joiner);
    f.cluster.until_balanced().await;
    held.changed.delete(f.writer()).await;
    f.assert_invalidated(&held).await;

    let held = f.hold("rows").await;
    f.cluster.stop(joiner).await;
    held.changed.delete(f.writer()).await;
    f.assert_invalidated(&held).await;

    // The node resumes with the view under which it granted the near-cache leases.
    let held = f.hold("rows").await;
    let frozen = (f.cluster.leader().await + 1) % 3;
    f.cluster.process(frozen).signal(Signal::SIGSTOP);
    f.cluster
        .until_state("the frozen node is down", |state| {
            let member = state.members().find(|it| *it.name == *name(frozen));
            let status = member.map(|member| member.status);
            (status == Some(Down))
                .then_some(())
                .ok_or(format!("{status:?}"))
        })
        .await;
    held.changed.delete(f.writer()).await;
    f.cluster.process(frozen).signal(Signal::SIGCONT);
    f.assert_invalidated(&held).await;
}
