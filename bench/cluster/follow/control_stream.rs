//! `pg_recvlogical` on the table `control`: the cost of receiving changes without acting on them.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::testbed::Database;
use crate::testkit::wait::{in_time, until};

/// Text that a write puts in a row, so that its arrival can be seen without decoding the stream.
pub(super) const MARKER: &str = "<marker>";

/// Streams until it is dropped.
pub(super) struct ControlStream<'a> {
    database: &'a Database,
    slot: String,
    process: Child,
    arrivals: mpsc::Receiver<Instant>,
}

impl<'a> ControlStream<'a> {
    /// Returns once it streams from a new slot.
    pub(super) async fn start(database: &'a Database) -> anyhow::Result<Self> {
        static SLOTS: AtomicU32 = AtomicU32::new(0);
        let slot = format!("control_{}", SLOTS.fetch_add(1, Ordering::Relaxed));
        let server = &database.server;
        server.sql(&format!(
            "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
        ));
        let mut process = Command::new("pg_recvlogical")
            .args(["--start", "--no-loop", "--file=-", "--fsync-interval=0"])
            .args(["--dbname", server.url(), "--slot", &slot])
            .args(["-o", "proto_version=2", "-o", "streaming=on"])
            .args(["-o", "publication_names=control"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start pg_recvlogical")?;
        let output = process.stdout.take().context("stdout is not piped")?;
        let (sender, arrivals) = mpsc::channel(16);
        std::thread::spawn(move || watch(output, &sender));
        let stream = Self {
            database,
            slot,
            process,
            arrivals,
        };
        until("pg_recvlogical streams", async || stream.wal_sender()).await;
        Ok(stream)
    }

    /// The process ID of its WAL sender.
    pub(super) fn wal_sender(&self) -> anyhow::Result<i32> {
        let query = format!(
            "select active_pid from pg_replication_slots where slot_name = '{}'",
            self.slot
        );
        Ok(self.database.server.sql(&query).parse()?)
    }

    /// When the next [`MARKER`] arrived.
    pub(super) async fn next_marker(&mut self) -> anyhow::Result<Instant> {
        let arrival = in_time("the marker arrives", self.arrivals.recv()).await;
        arrival.context("pg_recvlogical exited")
    }

    /// Drops the slot, which would otherwise retain WAL.
    pub(super) async fn stop(self) {
        let (server, slot) = (&self.database.server, self.slot.clone());
        drop(self);
        let query = format!(
            "select count(pg_drop_replication_slot(slot_name)::text) from pg_replication_slots \
             where slot_name = '{slot}' and not active"
        );
        until("the slot is dropped", async || {
            (server.sql(&query) == "1").then_some(()).ok_or(())
        })
        .await;
    }
}

impl Drop for ControlStream<'_> {
    fn drop(&mut self) {
        let _exited = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Reports each marker in `output`. `pg_recvlogical` writes a message at once, so a large read does not split one.
fn watch(mut output: impl Read, arrivals: &mpsc::Sender<Instant>) {
    let mut buffer = vec![0; 1 << 20];
    while let Ok(length @ 1..) = output.read(&mut buffer) {
        let mut windows = buffer[..length].windows(MARKER.len());
        let has_marker = windows.any(|window| window == MARKER.as_bytes());
        if has_marker && arrivals.blocking_send(Instant::now()).is_err() {
            return;
        }
    }
}
