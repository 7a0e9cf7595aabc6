//! Entries that move to a recently started node keep their age, their TTL and their expiry.

use tokio::time::Instant;

use super::moves::shared_out;
use crate::harness::followed::is_isolated;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const KEYS: usize = 40;

/// The age of the entries when the second node starts.
const AGE_SECONDS: u64 = 7;

/// Time in transit is not part of an entry's age, and `Age` is rounded down.
const TOLERANCE_SECONDS: u64 = 3;

fn age(answer: &Answer) -> u64 {
    answer
        .header("age")
        .map_or(0, |age| age.parse().expect("an integer"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_to_a_new_node_neither_extends_a_ttl_nor_undoes_an_expiry() {
    let mut grown = Builder::new(1).frontends(1).start().await;
    let options = "ttl = '10m'\nttl_jitter = 0.0\nstale_if_error = '1h'";
    grown
        .apply(&(group("kept", options) + &group("expired", options)))
        .await;
    grown.ready(0).await;
    for name in ["expired", "kept"] {
        for key in 0..KEYS {
            let path = format!("/v1/{name}/key-{key}");
            until("the key is cached", async || {
                let answer = grown.get(0, &path).await;
                let is_hit = answer.status == 200 && answer.cache_status().contains("; hit");
                (is_hit && !is_isolated(&answer))
                    .then_some(())
                    .ok_or(format!("{answer:?}"))
            })
            .await;
        }
    }
    let loaded = Instant::now();
    until("the entries are old", async || {
        let age = age(&grown.get(0, &format!("/v1/kept/key-{}", KEYS - 1)).await);
        (age >= AGE_SECONDS).then_some(()).ok_or(format!("{age} s"))
    })
    .await;
    for key in 0..KEYS {
        let path = format!("/v1/expired/key-{key}?expire");
        let answer = ask(grown.http(0), "DELETE", &path).await;
        assert_eq!(answer.status, 204, "{answer:?}");
    }

    let newcomer = grown.another();
    grown.run(newcomer);
    shared_out(&grown, 2).await;
    let mut hits = 0;
    for key in 0..KEYS {
        let answer = grown.get(0, &format!("/v1/expired/key-{key}")).await;
        assert!(answer.cache_status().contains("fwd="), "{answer:?}");
        let at_least = loaded.elapsed().as_secs() - TOLERANCE_SECONDS;
        let answer = grown.get(0, &format!("/v1/kept/key-{key}")).await;
        if answer.cache_status().contains("; hit") {
            hits += 1;
            assert!(age(&answer) >= at_least, "{at_least} s: {answer:?}");
        }
    }
    assert!(hits > KEYS * 3 / 4, "only {hits} entries survived the move");
}
