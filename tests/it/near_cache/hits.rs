//! What the near cache serves and for how long, over mTLS connections that are replaced meanwhile.

use std::time::Duration;

use tokio::time::Instant;

use super::fixture::{Fixture, HOLDER, LONG_TIMEOUTS, is_local, near_group, plain_group};
use crate::harness::claims::claims;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, ask_raw, get, request};
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::{until, until_every};

/// More than two lease terms.
const IDLE: Duration = Duration::from_millis(1100);

/// The `ttl` of the group `brief`.
const TTL: Duration = Duration::from_secs(2);

/// Clocks are read in whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(5);

/// By this time, a certificate with the shortest lifetime has expired.
const CERTIFICATE_EXPIRY: Duration = Duration::from_secs(11);

#[tokio::test]
async fn frontends_serve_entries_locally_until_they_expire() {
    let builder = Builder::new(1)
        .mtls()
        .set(&LONG_TIMEOUTS)
        .set(&["tls.lifetime=10s"])
        .set_frontends(&["process.workers=2", resp::ENABLE, "resp.deadline=1m"]);
    let cluster = builder.build();
    let groups = [
        near_group("rows"),
        near_group("renewed"),
        near_group("brief").replacen("'1h'", "'2s'", 1) + "ttl_jitter = 0.0\n",
        plain_group("plain"),
    ];
    let f = Fixture::start(cluster, &groups.concat()).await;
    let hits = async {
        claims!(&f;
            no_kind_of_read_reaches_the_node,
            an_idle_entry_outlives_its_first_lease,
            large_values_keep_their_bytes_and_etag,
            absent_rows_are_served_until_they_are_invalidated,
            an_entry_expires_when_the_nodes_entry_does,
            other_groups_are_not_served_locally,
            prefetched_pipelines_get_their_own_values,
        );
    };
    tokio::join!(
        Box::pin(hits),
        Box::pin(invalidations_hold_across_a_certificate_renewal(&f))
    );
}

async fn invalidations_hold_across_a_certificate_renewal(f: &Fixture) {
    let start = Instant::now();
    let from_before = f.hold("renewed").await;
    let pause = Duration::from_millis(250);
    until_every(pause, "the first certificates have expired", async || {
        let held = f.hold("renewed").await;
        held.changed.delete(f.writer()).await;
        f.assert_invalidated(&held).await;
        let elapsed = start.elapsed();
        (elapsed > CERTIFICATE_EXPIRY).then_some(()).ok_or(elapsed)
    })
    .await;
    from_before.changed.delete(f.writer()).await;
    f.assert_invalidated(&from_before).await;
}

async fn no_kind_of_read_reaches_the_node(f: &Fixture) {
    const KEYS: usize = 100;
    let keys = f.insert("rows", KEYS as u32, "old").await;
    let (path, names) = (keys.path(), keys.names());
    let mut commands: Vec<_> = names.iter().map(|name| format!("GET {name}")).collect();
    commands.push(format!("MGET {}", names.join(" ")));
    commands.push(format!("EXISTS {}", names[0]));
    let mut expected = vec![Reply::bulk("old"); KEYS];
    expected.extend([Reply::Array(expected.clone()), Reply::Integer(1)]);
    let local_hits = async || f.holder_metric("gcache_frontend_hot_answers_total").await;
    until("every read is local", async || {
        let (calls, hits) = (f.node_calls("rows").await, local_hits().await);
        keys.read_local(f.holder(), "old").await?;
        let mut connection = Connection::open(f.holder()).await.unwrap();
        let response = connection.ask("GET", &path).await.unwrap();
        response.assert_value("old");
        let head = connection.ask("HEAD", &path).await.unwrap();
        assert_eq!(head.header("etag"), response.header("etag"));
        let mut client = Client::connect(f.cluster.resp(HOLDER)).await;
        assert_eq!(client.pipeline(&commands).await, expected);
        let marked = client.call(&format!("GCACHE.GET {}", names[0])).await;
        let calls = f.node_calls("rows").await - calls;
        if calls > 0.0 {
            return Err(format!("{calls} calls"));
        }
        assert!(is_local(&response) && is_local(&head), "{response:?}");
        let status = marked.elements()[1].text();
        assert!(status.ends_with("; detail=hot"), "{marked:?}");
        assert!(local_hits().await - hits >= (3 * KEYS + 4) as f64);
        Ok(())
    })
    .await;
}

/// The near cache has enough entries to be prefetched, with values on both sides of the limit for inline storage.
async fn prefetched_pipelines_get_their_own_values(f: &Fixture) {
    let mut rows = Vec::new();
    for (letter, bytes) in [("a", 0), ("b", 100), ("c", 512), ("d", 513)] {
        let value = letter.repeat(bytes);
        let keys = f.insert("rows", 600, &value).await;
        keys.until_local(f.holder(), &value).await;
        rows.extend(
            keys.names()
                .into_iter()
                .map(|name| (name, Reply::bulk(&value))),
        );
    }
    let plain = f.insert("plain", 1, "plain").await.names().remove(0);
    let (mut random, mut commands, mut expected) =
        (fastrand::Rng::with_seed(1), Vec::new(), Vec::new());
    for _ in 0..1_000 {
        let count = random.usize(1..80);
        let (names, values): (Vec<_>, Vec<_>) = (0..count)
            .map(|_| rows[random.usize(..rows.len())].clone())
            .unzip();
        let (command, reply) = match random.u8(..40) {
            0 => (format!("MGET {}", names.join(" ")), Reply::Array(values)),
            1 => (format!("DEL {}", names[0]), Reply::Integer(1)),
            2 => (format!("GET {plain}"), Reply::bulk("plain")),
            3 => ("PING".to_owned(), Reply::simple("PONG")),
            _ => (format!("GET {}", names[0]), values[0].clone()),
        };
        commands.push(command);
        expected.push(reply);
    }
    let input = [&resp::encode_all(&commands)[..], b"*1\r\n?"].concat();
    let mut client = Client::connect(f.cluster.resp(HOLDER)).await;
    for part in input.chunks(997) {
        client.send(part).await;
    }
    for (command, reply) in commands.iter().zip(expected) {
        assert_eq!(client.reply().await, reply, "{command}");
    }
    client
        .reply()
        .await
        .assert_error("PROTOCOL", "Protocol error");
}

async fn wait_until(deadline: Instant) {
    until("the time has passed", async || {
        (Instant::now() > deadline).then_some(()).ok_or(deadline)
    })
    .await;
}

async fn an_idle_entry_outlives_its_first_lease(f: &Fixture) {
    let key = f.insert("rows", 1, "old").await;
    until("the first read after a pause is local", async || {
        key.until_local(f.holder(), "old").await;
        let calls = f.node_calls("rows").await;
        wait_until(Instant::now() + IDLE).await;
        let response = get(f.holder(), &key.path()).await;
        if !is_local(&response) {
            return Err(response);
        }
        assert_eq!(f.node_calls("rows").await, calls);
        let age: u64 = response.header("age").unwrap().parse().unwrap();
        assert!(age >= IDLE.as_secs(), "{response:?}");
        Ok(())
    })
    .await;
}

async fn large_values_keep_their_bytes_and_etag(f: &Fixture) {
    let key = f.unused("rows", 1);
    let mut previous = "\"none\"".to_owned();
    for first in [0, 1] {
        let numbers = first..first + (256 << 10) / 8;
        let value: String = numbers.map(|number| format!("{number:08}")).collect();
        f.write(&key, &value).await;
        key.delete(f.writer()).await;
        let loaded = get(f.writer(), &key.path()).await;
        let etag = loaded.header("etag").unwrap();
        let get_unless = async |etag: &str| {
            let request = request("GET", &key.path(), &[("if-none-match", etag)], b"");
            ask_raw(f.holder(), &request).await
        };
        until("256 KiB are served locally", async || {
            let calls = f.node_calls("rows").await;
            let (changed, unchanged) = (get_unless(&previous).await, get_unless(etag).await);
            assert!(changed.body == value.as_bytes(), "{changed:?}");
            assert_eq!(changed.header("etag"), Some(etag));
            assert_eq!(unchanged.status, 304, "{unchanged:?}");
            let mut client = Client::connect(f.cluster.resp(HOLDER)).await;
            let reply = client.call(&format!("GET {}", key.names()[0])).await;
            assert_eq!(reply, Reply::bulk(&value));
            let is_local = is_local(&changed) && f.node_calls("rows").await == calls;
            is_local.then_some(()).ok_or(changed)
        })
        .await;
        previous = etag.to_owned();
    }
}

async fn absent_rows_are_served_until_they_are_invalidated(f: &Fixture) {
    let keys = f.unused("rows", 3);
    let mget = format!("MGET {}", keys.names().join(" "));
    let mut client = Client::connect(f.cluster.resp(HOLDER)).await;
    until("absent rows are served locally", async || {
        let before = f.node_calls("rows").await;
        assert_eq!(get(f.holder(), &keys.path()).await.status, 404);
        let results = keys.read(f.holder()).await.unwrap();
        assert!(results.iter().all(|it| it["status"] == 404), "{results:?}");
        assert_eq!(client.call(&mget).await, Reply::Array(vec![Reply::Null; 3]));
        let calls = f.node_calls("rows").await - before;
        (calls == 0.0).then_some(()).ok_or(calls)
    })
    .await;
    f.write(&keys, "new").await;
    keys.delete(f.writer()).await;
    let added = Reply::Array(vec![Reply::bulk("new"); 3]);
    assert_eq!(client.call(&mget).await, added);
}

async fn an_entry_expires_when_the_nodes_entry_does(f: &Fixture) {
    until("an entry is filled halfway through its TTL", async || {
        let key = f.insert("brief", 1, "old").await;
        get(f.writer(), &key.path()).await.assert_value("old");
        let expiry = Instant::now() + TTL + ROUNDING;
        f.write(&key, "new").await;
        wait_until(expiry - TTL / 2).await;
        let mut was_local = false;
        until("the row is loaded again", async || {
            let is_expired = Instant::now() > expiry;
            let response = get(f.holder(), &key.path()).await;
            if response.text() == "new" {
                return Ok(());
            }
            assert!(!is_expired, "{response:?}");
            was_local |= is_local(&response);
            Err(response)
        })
        .await;
        was_local.then_some(()).ok_or("no local hit")
    })
    .await;
}

async fn other_groups_are_not_served_locally(f: &Fixture) {
    let keys = f.insert("plain", 4, "old").await;
    for _ in 0..16 {
        keys.read(f.holder()).await.unwrap();
        let response = get(f.holder(), &keys.path()).await;
        assert!(!is_local(&response), "{response:?}");
    }
    assert!(f.node_calls("plain").await >= 16.0 * 5.0);
}
