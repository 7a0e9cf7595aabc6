//! Connections while a frontend starts, drains or is isolated, and their maximum age.

use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::fixture::{Fixture, assert_usable};
use crate::harness::control::logs;
use crate::harness::dev::Dev;
use crate::harness::fronted::server;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Processes;
use crate::testkit::resp::{self, Client, Reply, encode_all};
use crate::testkit::rows::group;
use crate::testkit::wait::{in_time, until};

#[tokio::test]
async fn connections_are_closed_only_when_they_owe_no_reply() {
    let mut f = Fixture::postgres(&[]).await;
    f.add_frontend(&["frontend.drain_delay=2s"]).await;
    a_drain_spreads_the_closes_and_finishes_pending_commands(&f).await;
    let ended = f.cluster.frontends.remove(0).ended().await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);

    f.add_frontend(&["resp.max_connection_age=1s"]).await;
    old_connections_are_closed(&f).await;

    // The load balancer still sends new connections to a frontend that has just become unready.
    f.add_frontend(&["frontend.drain_delay=5m"]).await;
    f.frontend().signal(Signal::SIGTERM);
    until_unready(&f).await;
    assert_eq!(
        f.connect().await.call("GET rows:3").await,
        Reply::bulk("old")
    );
}

async fn until_unready(f: &Fixture) {
    until("the frontend is unready", async || {
        let status = get(f.admin(), "/readyz").await.status;
        (status == 503).then_some(()).ok_or(status)
    })
    .await;
}

async fn a_drain_spreads_the_closes_and_finishes_pending_commands(f: &Fixture) {
    let mut idle = Vec::new();
    for _ in 0..32 {
        let mut client = f.connect().await;
        assert_usable(&mut client).await;
        idle.push(client);
    }
    let blocked = f.block_loads();
    let mut waiting = f.connect().await;
    waiting
        .send(&encode_all(&["GET gated:1", "DEL rows:1"]))
        .await;
    f.until_waiting(1).await;

    f.frontend().signal(Signal::SIGTERM);
    let closes = idle.iter_mut().map(async |client| {
        client.assert_closed().await;
        Instant::now()
    });
    let (times, ()) = tokio::join!(join_all(closes), until_unready(f));
    let spread = *times.iter().max().unwrap() - *times.iter().min().unwrap();
    assert!(spread > Duration::from_millis(100), "{spread:?}");
    until("the listener is closed", async || {
        let is_refused = Client::open(f.resp()).await.is_err();
        is_refused.then_some(()).ok_or("it accepts connections")
    })
    .await;
    drop(blocked);
    assert_eq!(waiting.reply().await, Reply::bulk("old"));
    assert_eq!(waiting.reply().await, Reply::Integer(1));
    waiting.assert_closed().await;
}

async fn old_connections_are_closed(f: &Fixture) {
    let blocked = f.block_loads();
    let mut waiting = f.connect().await;
    waiting.send(&encode_all(&["GET gated:2"])).await;
    f.until_waiting(1).await;

    let opened = Instant::now();
    let (mut idle, mut busy) = (f.connect().await, f.connect().await);
    // A client that keeps sending is closed too.
    let pipeline = async {
        let commands = encode_all(&["GET rows:2"; 8]);
        busy.send(&commands).await;
        let command = encode_all(&["GET rows:2"]);
        while let Ok(reply) = busy.read().await {
            assert_eq!(reply, Reply::bulk("old"));
            let _may_cross_the_close = busy.write(&command).await;
        }
        opened.elapsed()
    };
    let (age, ()) = tokio::join!(
        in_time("the busy client is closed", pipeline),
        idle.assert_closed()
    );
    assert!(age >= Duration::from_millis(900), "{age:?}");
    drop(blocked);
    assert_eq!(waiting.reply().await, Reply::bulk("old"));
    waiting.assert_closed().await;
}

/// Repeats `GET scores:Tom` on new connections until the reply is `expected`, or an error that starts with it.
async fn until_reply(cluster: &Processes, expected: &str) -> Client {
    until(&format!("a read gets {expected}"), async || {
        let exchange = async {
            let mut client = Client::open(cluster.resp(0)).await?;
            client.write(&encode_all(&["GET scores:Tom"])).await?;
            Ok::<_, std::io::Error>((client.read().await?, client))
        };
        let result = in_time("the frontend replies", exchange).await;
        let (reply, client) = result.map_err(|error| error.to_string())?;
        assert_ne!(reply, Reply::Null);
        let is_expected = reply.is_error(expected) || reply == Reply::bulk(expected);
        is_expected.then_some(client).ok_or(format!("{reply:?}"))
    })
    .await
}

#[tokio::test]
async fn a_frontend_reports_loading_at_first_and_closes_connections_when_isolated() {
    let sql =
        "create table rows (k text primary key, v text); insert into rows values ('Tom', '630')";
    let (_folder, mut postgres) = server(sql, &[], None);
    let mut cluster = Builder::new(3).build();
    cluster.origin = postgres.url().into();
    cluster.set_frontends = vec![resp::ENABLE.into(), "resp.deadline=200ms".into()];
    cluster.front();
    let mut early = until_reply(&cluster, "LOADING no-topology:").await;
    assert!(matches!(early.call("HELLO 3").await, Reply::Map(_)));
    for ping in ["PING", "PING hello"] {
        early
            .call(ping)
            .await
            .assert_error("LOADING no-topology:", "");
    }
    let reply = early.call("DEL Tom scores:Tom").await;
    reply.assert_error("LOADING no-topology:", "");
    assert!(early.call("INFO").await.text().contains("loading:1"));
    (0..3).for_each(|node| cluster.run(node));
    cluster.complete(3).await;
    until_reply(&cluster, "LOADING no-groups:").await;
    cluster.apply(&group("scores", "ttl = '1h'")).await;

    let signal = |nodes: &[usize], signal| {
        for &node in nodes {
            cluster.process(node).signal(signal);
        }
    };

    // A frozen node looks like one behind a network partition.
    let mut client = until_reply(&cluster, "630").await;
    signal(&[0, 1, 2], Signal::SIGSTOP);
    client.assert_closed().await;
    until_reply(&cluster, "TRYAGAIN").await;
    until("PING fails without a reachable node", async || {
        let mut client = Client::connect(cluster.resp(0)).await;
        client.send(b"PING\r\n").await;
        let reply = client.read().await;
        let has_failed = reply
            .as_ref()
            .is_ok_and(|reply| reply.is_error("LOADING no-nodes:"));
        has_failed.then_some(()).ok_or(reply)
    })
    .await;
    signal(&[0, 1, 2], Signal::SIGCONT);

    until("the frontend reaches every node again", async || {
        let text = cluster.readiness(0).await?.text();
        text.contains("3 of 3 reachable").then_some(()).ok_or(text)
    })
    .await;
    let mut client = until_reply(&cluster, "630").await;
    postgres.stop();
    signal(&[1, 2], Signal::SIGSTOP);
    client.assert_closed().await;
    logs(&cluster.frontends[0], "frontend is isolated").await;
}

#[tokio::test]
async fn dev_serves_resp_at_the_address_in_its_banner() {
    let dev = Dev::start(&["--nodes", "1", "--set", "resp.deadline=1m"]).await;
    let mut client = Client::connect(dev.resp()).await;
    assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
    // An idle connection does not delay the shutdown.
    dev.process.signal(Signal::SIGINT);
    client.assert_closed().await;
    assert_eq!(dev.process.ended().await.code, Some(0));
}
