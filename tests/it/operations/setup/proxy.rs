//! `gcache proxy` after the setup, with tokio-postgres. tests/foreign/proxy has its other tests.

use std::net::SocketAddr;

use tokio_postgres::{Client, NoTls};

use super::{SQL, administrator, healthy, serve, setup};
use crate::harness::fronted::server;
use crate::testkit::address::RESP;
use crate::testkit::builder::Builder;
use crate::testkit::process::Start;
use crate::testkit::wait::{until, until_eq};
use crate::testkit::{http, metrics};

async fn name(client: &Client) -> String {
    let row = client.query_one("SELECT id, name FROM users WHERE id = $1", &[&1_i32]);
    let row = row.await.expect("the read succeeds");
    assert_eq!(row.get::<_, i32>("id"), 1);
    row.get("name")
}

#[tokio::test]
async fn tokio_postgres_gets_current_hits_and_outlasts_gcache() {
    let (_folder, postgres) = server(SQL, &["wal_level=logical", "synchronous_commit=on"], None);
    let mut cluster = Builder::new(1).build();
    let ended = setup(cluster.folder(), &administrator(&postgres), &["--yes"]).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    cluster.nodes[0] = Some(serve(&cluster));
    healthy(&cluster).await;
    let (host, port) = (cluster.hosts[0], postgres.port());
    let command = format!(
        "proxy --upstream postgres://127.0.0.1:{port} --group app --token-file app.token --host {host} \
         --cache redis://{host}:{RESP} --threshold 0s --timeout 20s"
    );
    let _proxy = Start::new("proxy", cluster.folder()).gcache(&Vec::from_iter(command.split(' ')));
    let url = format!("postgres://owner:gcache@{host}:9432/postgres");
    let (client, connection) = until("the proxy accepts a login", async || {
        tokio_postgres::connect(&url, NoTls).await
    })
    .await;
    let session = async {
        let hits = async || {
            let text = http::get(SocketAddr::from((host, 2114)), "/metrics")
                .await
                .text();
            metrics::sum(&text, "gcache_proxy_statements_total", &["outcome=\"hit\""])
        };
        for (current, next) in [("Ann", "Bea"), ("Bea", "Cy")] {
            let before = hits().await;
            until_eq("the read is a hit", true, async || {
                assert_eq!(name(&client).await, current);
                hits().await > before
            })
            .await;
            postgres.sql(&format!("update users set name = '{next}'"));
            assert_eq!(name(&client).await, next);
        }
        cluster.stop(0).await;
        assert_eq!(name(&client).await, "Cy");
    };
    tokio::select! {
        () = session => {}
        result = connection => panic!("the connection has ended: {result:?}"),
    }
}
