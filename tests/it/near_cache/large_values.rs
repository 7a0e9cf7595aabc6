//! Values of every size keep their bytes and `ETag`, whether a frontend or a node hashes them.

use std::net::SocketAddr;

use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_128;

use super::fixture::{Fixture, HOLDER, Keys, LONG_TIMEOUTS, near_group, plain_group, settings};
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, Connection, ask_raw, get, request};
use crate::testkit::resp::{self, Client, Reply};

/// Around the sizes at which a value gets a stored hash, its own frame, and parts.
const SIZES: [usize; 8] = [
    0,
    4_096,
    4_097,
    65_535,
    65_536,
    256 << 10,
    512 << 10,
    900_000,
];

struct Row {
    key: Keys,
    value: String,
    etag: String,
}

impl Row {
    /// Stores a value in which every position and `version` differ.
    async fn write(f: &Fixture, key: Keys, size: usize, version: usize) -> Self {
        let words = (0..size.div_ceil(8)).map(|word| format!("{version}{word:07}"));
        let mut value: String = words.collect();
        value.truncate(size);
        f.write(&key, &value).await;
        let etag = format!("\"{:032x}\"", xxh3_128(value.as_bytes()));
        Self { key, value, etag }
    }

    async fn get_unless(&self, frontend: SocketAddr, tags: &str) -> Answer {
        let request = request("GET", &self.key.path(), &[("if-none-match", tags)], b"");
        ask_raw(frontend, &request).await
    }

    fn assert_whole(&self, response: &Answer) {
        assert_eq!(
            (
                response.status,
                response.header("etag"),
                response.body.len()
            ),
            (200, Some(&*self.etag), self.value.len())
        );
        assert!(response.body == self.value.as_bytes(), "the bytes differ");
    }

    async fn assert_unchanged(&self, frontend: SocketAddr, tags: &str) {
        let response = self.get_unless(frontend, tags).await;
        let seen = (response.status, response.header("etag"));
        assert_eq!(seen, (304, Some(&*self.etag)), "{tags}");
    }

    async fn assert_served(&self, frontend: SocketAddr) {
        let (etag, other) = (&self.etag, format!("\"{:032x}\"", 7));
        // First, so that it is a miss.
        self.assert_unchanged(frontend, etag).await;
        self.assert_whole(&get(frontend, &self.key.path()).await);
        for tags in [format!("{other}, {etag}"), format!("W/{etag}"), "*".into()] {
            self.assert_unchanged(frontend, &tags).await;
        }
        for tags in [other, etag.to_uppercase(), etag.replace('"', "")] {
            self.assert_whole(&self.get_unless(frontend, &tags).await);
        }
        let mut connection = Connection::open(frontend).await.unwrap();
        let head = connection.ask("HEAD", &self.key.path()).await.unwrap();
        let length = self.value.len().to_string();
        assert_eq!(
            (head.header("etag"), head.header("content-length")),
            (Some(&**etag), Some(&*length))
        );
    }
}

/// Reads a row of each size concurrently, before and after it changes. Returns the rows.
async fn assert_validated(f: &Fixture, group: &'static str) -> Vec<Row> {
    let check = async |size: usize| {
        let old = Row::write(f, f.unused(group, 1), size, 1).await;
        old.assert_served(f.holder()).await;
        let new = Row::write(f, old.key.clone(), size.max(1), 2).await;
        new.key.delete(f.writer()).await;
        for frontend in [f.holder(), f.writer()] {
            new.assert_whole(&new.get_unless(frontend, &old.etag).await);
        }
        new.assert_served(f.writer()).await;
        new
    };
    join_all(SIZES.map(check)).await
}

async fn assert_304_transfers_no_value(f: &Fixture, rows: &[Row]) {
    let received = || f.holder_metric("gcache_pipeline_received_bytes_total");
    let before = received().await;
    for row in rows.iter().filter(|row| row.value.len() > 4_096) {
        row.assert_unchanged(f.holder(), &row.etag).await;
    }
    let bytes = received().await - before;
    assert!(bytes > 0.0 && bytes < 4_096.0, "{bytes} bytes");
}

#[tokio::test]
async fn a_node_validates_large_values_without_sending_them() {
    let mut cluster = Builder::new(1).build();
    cluster.set = settings(&LONG_TIMEOUTS);
    cluster.set_frontends = settings(&[resp::ENABLE, "resp.deadline=1m"]);
    let mut f = Fixture::start(cluster, &(plain_group("plain") + &near_group("near"))).await;
    assert_validated(&f, "near").await;
    let rows = assert_validated(&f, "plain").await;
    assert_304_transfers_no_value(&f, &rows).await;

    let mut client = Client::connect(f.cluster.resp(HOLDER)).await;
    let command = |row: &Row| format!("GET {}", row.key.names()[0]);
    let commands: Vec<_> = rows.iter().map(command).collect();
    let expected: Vec<_> = rows.iter().map(|row| Reply::bulk(&row.value)).collect();
    assert!(client.pipeline(&commands).await == expected);

    // The entries that move are hashed by their new owner.
    for _ in 0..2 {
        let joiner = f.cluster.another();
        f.cluster.run(joiner);
    }
    f.cluster.until_balanced().await;
    for row in &rows {
        row.assert_whole(&get(f.holder(), &row.key.path()).await);
    }
    assert_304_transfers_no_value(&f, &rows).await;
}
