//! The loss of more than one node: the last resort, refused deletes and accurate errors.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::layout::Layout;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, get};
use crate::testkit::wait::until;

const TOM: &str = "/v1/scores/Tom";

#[tokio::test]
async fn without_owner_and_standby_the_last_node_serves_without_caching() {
    let mut cluster = Builder::new(3).frontends(2).serve().await;
    let layout = Layout::current(&cluster).await;
    let [owner, standby] = [
        layout.owner("scores", "Tom"),
        layout.standby("scores", "Tom"),
    ];
    cluster.kill(&[owner, standby]);
    cluster.reached(1).await;
    for (load, http) in [1.0, 2.0].into_iter().zip(cluster.all_http()) {
        let answer = get(http, TOM).await;
        answer.assert_value("630");
        let status = answer.cache_status();
        assert!(status.starts_with("gcache; fwd=miss"), "{answer:?}");
        assert!(status.ends_with("; detail=last-resort"), "{answer:?}");
        assert!(!status.contains("stored"), "{answer:?}");
        assert_eq!(cluster.loaded_keys().await, load);
    }
}

#[tokio::test]
async fn a_delete_does_not_fall_back_to_the_standby_of_a_dead_owner() {
    let mut cluster = Builder::new(3).frontends(2).serve().await;
    let owner = Layout::current(&cluster).await.owner("scores", "Tom");
    get(cluster.http(0), TOM).await;
    cluster.kill(&[owner]);
    cluster.reached(2).await;
    for path in [TOM.to_owned(), format!("{TOM}?expire")] {
        let refused = ask(cluster.http(0), "DELETE", &path).await;
        refused.assert_problem(503, "owner-unreachable", &[]);
        assert_eq!(refused.header("retry-after"), Some("3"), "{refused:?}");
    }
    until(
        "the standby becomes the owner and deletes the key",
        async || {
            let answer = ask(cluster.http(0), "DELETE", TOM).await;
            if answer.status == 204 {
                Ok(())
            } else {
                Err(answer)
            }
        },
    )
    .await;
    cluster.restart_node(owner).await;
    cluster.reached(3).await;
    assert_eq!(ask(cluster.http(0), "DELETE", TOM).await.status, 204);
}

#[tokio::test]
async fn without_any_node_requests_get_503_immediately_until_one_returns() {
    let mut cluster = Builder::new(3).frontends(2).serve().await;
    let http = cluster.http(0);
    get(http, TOM).await;
    cluster.kill(&[0, 1, 2]);
    until("the frontend is no longer ready", async || {
        let said = get(http, "/readyz").await;
        if said.status == 503 {
            assert_eq!(said.header("retry-after"), Some("1"));
            Ok(())
        } else {
            Err(said)
        }
    })
    .await;
    let said = get(cluster.frontend_admin(0), "/readyz").await;
    assert_eq!(said.status, 503);
    assert!(
        said.text().contains("[-] nodes: 0 of 3 reachable"),
        "{}",
        said.text()
    );
    assert_eq!(
        get(http, "/livez").await.status,
        200,
        "the frontend is still alive"
    );
    // Long before the deadline of 10 s.
    let asked = Instant::now();
    let answer = get(http, TOM).await;
    answer.assert_problem(503, "owner-unreachable", &[]);
    assert_eq!(answer.header("retry-after"), Some("1"), "{answer:?}");
    assert!(
        asked.elapsed() < Duration::from_secs(5),
        "{:?}",
        asked.elapsed()
    );

    for index in 0..3 {
        cluster.run(index);
    }
    // No node is ready on its own.
    cluster.reached(3).await;
    let answer = get(http, TOM).await;
    answer.assert_value("630");
}
