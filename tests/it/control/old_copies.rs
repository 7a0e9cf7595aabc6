//! Data directories restored from an old copy are not used, because their member has advanced since.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use gcache_types::ids::NodeId;

use crate::harness::control::logs;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// The directory of a node that is down, and a copy of it.
struct Copied {
    own: PathBuf,
    copy: PathBuf,
}

impl Copied {
    fn of(grown: &Processes, name: &str) -> Self {
        let copied = Self {
            own: grown.folder().join("data/nodes").join(name),
            copy: grown.folder().join(format!("{name}-copy")),
        };
        copy(&copied.own, &copied.copy);
        copied
    }

    fn put_back(&self) {
        std::fs::remove_dir_all(&self.own).expect("the node has written there");
        copy(&self.copy, &self.own);
    }

    /// Waits until the copy is quarantined, with the reason recorded beside it.
    async fn is_set_aside(&self) {
        let note = PathBuf::from(format!("{}~1/SET-ASIDE", self.own.display()));
        until("the copy is quarantined", async || {
            let reason = std::fs::read_to_string(&note).map_err(|error| error.to_string())?;
            if reason.contains("is an outdated copy: ") {
                Ok(())
            } else {
                Err(reason)
            }
        })
        .await;
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.is_ok_and(|status| status.success()));
}

#[tokio::test]
async fn an_old_copy_of_the_bootstrap_node_does_not_lead_a_separate_cluster() {
    let mut grown = Builder::new(3).build();
    grown.run_with(0, &["--bootstrap"]);
    grown.complete(1).await;
    grown.kill(&[0]);
    let alone = Copied::of(&grown, "n1");
    grown.run_all();
    let before = grown.completed(3).await;
    grown.kill(&[0]);
    alone.put_back();
    grown.run(0);
    alone.is_set_aside().await;
    logs(grown.process(0), "reason=\"stale_copy\"").await;
    // It joins the same cluster as a new member.
    until("its previous member is removed", async || {
        let state = grown.agreed(Duration::from_secs(5)).await?;
        match state.member(NodeId(1)) {
            Some(member) => Err(format!("{member:?}")),
            None => Ok(()),
        }
    })
    .await;
    let after = grown.completed(3).await;
    assert_eq!(after["cluster_id"], before["cluster_id"]);
}
