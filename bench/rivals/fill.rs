//! Fills servers with rows, and counts those in memcached.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, ensure};

use crate::testkit::resp::{Client, Reply, shown};

/// Rows that are stored before their replies are read.
const BATCH: usize = 1000;

/// A key and its value.
type Row = (String, String);

/// Stores rows in memcached.
pub(crate) fn memcached(server: SocketAddr, rows: impl Iterator<Item = Row>) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(server)?;
    let set = |(key, value): Row| format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
    for batch in batches(rows.map(set)) {
        stream.write_all(batch.concat().as_bytes())?;
        let expected = b"STORED\r\n".repeat(batch.len());
        let mut replies = vec![0; expected.len()];
        stream.read_exact(&mut replies)?;
        ensure!(
            replies == expected,
            "{server} refused rows: {}",
            shown(&replies)
        );
    }
    Ok(())
}

/// Stores rows in Redis. They must not contain spaces.
pub(crate) async fn redis(
    server: SocketAddr,
    rows: impl Iterator<Item = Row>,
) -> anyhow::Result<()> {
    let mut client = Client::open(server).await?;
    for batch in batches(rows.map(|(key, value)| format!("SET {key} {value}"))) {
        for reply in client.pipeline(&batch).await {
            ensure!(
                reply == Reply::simple("OK"),
                "{server} refused a row: {reply:?}"
            );
        }
    }
    Ok(())
}

fn batches(mut commands: impl Iterator<Item = String>) -> impl Iterator<Item = Vec<String>> {
    std::iter::repeat_with(move || commands.by_ref().take(BATCH).collect::<Vec<_>>())
        .take_while(|batch| !batch.is_empty())
}

/// The number of entries in memcached.
pub(crate) fn memcached_entries(server: SocketAddr) -> anyhow::Result<u64> {
    let mut stream = TcpStream::connect(server)?;
    stream.write_all(b"stats\r\n")?;
    // The server does not close the connection after responding, so a missing line would block forever.
    stream.set_read_timeout(Some(std::time::Duration::from_secs(5)))?;
    for line in BufReader::new(stream).lines() {
        if let Some(number) = line?.strip_prefix("STAT curr_items ") {
            return number.trim().parse().context("a number");
        }
    }
    anyhow::bail!("{server} does not report curr_items")
}
