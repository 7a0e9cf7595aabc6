//! A PostgreSQL connection that is as lean as the RESP one, and uses the protocol's cheapest form: a prepared statement,
//! binary values, and one `Sync` for a whole pipeline.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, bail};
use tokio_postgres::types::Type;
use tokio_postgres::{Config, NoTls};

use super::connection::Socket;
use super::plan::Load;
use super::rows::{self, Rows};

/// In a `Bind`: the unnamed portal, the statement, and one parameter in binary format.
const BIND_HEAD: &[u8] = b"\0read\0\0\x01\0\x01\0\x01";
/// In a `Bind`: all result columns in binary format.
const BIND_TAIL: &[u8] = b"\0\x01\0\x01";
/// An `Execute` of the unnamed portal, without a row limit.
const EXECUTE: &[u8] = b"\0\0\0\0\0";

pub(super) struct Sql {
    socket: Socket,
    expected: Vec<u8>,
}

impl Sql {
    /// Logs in to a server on loopback, and prepares the statement for `load`.
    pub(super) async fn open(url: &str, load: Load) -> anyhow::Result<Self> {
        let config: Config = url.parse()?;
        let port = *config.get_ports().first().context("the URL has no port")?;
        let mut socket = Socket::open(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
        let table = rows::table(load.dataset);
        let prepare = match load.keys_per_command {
            1 => format!("PREPARE read (int8) AS SELECT v FROM {table} WHERE id = $1"),
            _ => format!("PREPARE read (int8[]) AS SELECT id, v FROM {table} WHERE id = ANY($1)"),
        };
        // The driver only borrows the socket. It is never polled again, so it does not end the session.
        let (client, driver) = config.connect_raw(&mut socket.stream, NoTls).await?;
        tokio::select! {
            prepared = client.batch_execute(&prepare) => prepared?,
            ended = driver => bail!("PostgreSQL closed the connection: {ended:?}"),
        }
        Ok(Self {
            socket,
            expected: Vec::new(),
        })
    }

    /// Queues a read of one row, or of several with `= ANY($1)`.
    pub(super) fn queue_read(&mut self, rows: &Rows, chosen: impl Iterator<Item = usize>) {
        let mut chosen: Vec<usize> = chosen.collect();
        let is_single = chosen.len() == 1;
        message(&mut self.socket.request, b'B', |body| {
            body.extend_from_slice(BIND_HEAD);
            if is_single {
                put_id(body, chosen[0]);
            } else {
                put_ids(body, &chosen);
            }
            body.extend_from_slice(BIND_TAIL);
        });
        message(&mut self.socket.request, b'E', |body| {
            body.extend_from_slice(EXECUTE)
        });
        // The index and the table are both in the order of the IDs.
        chosen.sort_unstable();
        chosen.dedup();
        message(&mut self.expected, b'2', |_| {});
        for &row in &chosen {
            message(&mut self.expected, b'D', |body| {
                body.extend_from_slice(&[0, if is_single { 1 } else { 2 }]);
                if !is_single {
                    put_id(body, row);
                }
                put_value(body, rows.value(row));
            });
        }
        let tag = format!("SELECT {}\0", chosen.len());
        message(&mut self.expected, b'C', |body| {
            body.extend_from_slice(tag.as_bytes())
        });
    }

    /// Sends the queued reads and checks their results.
    pub(super) async fn exchange(&mut self) -> anyhow::Result<()> {
        message(&mut self.socket.request, b'S', |_| {});
        message(&mut self.expected, b'Z', |body| body.push(b'I'));
        self.socket.exchange(&self.expected).await?;
        self.expected.clear();
        Ok(())
    }
}

/// Appends a message whose body `write` appends.
fn message(buffer: &mut Vec<u8>, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
    buffer.push(kind);
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    write(buffer);
    let length = (buffer.len() - start) as u32;
    buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn put_value(buffer: &mut Vec<u8>, value: &[u8]) {
    buffer.extend_from_slice(&(value.len() as u32).to_be_bytes());
    buffer.extend_from_slice(value);
}

fn put_id(buffer: &mut Vec<u8>, row: usize) {
    put_value(buffer, &(row as u64).to_be_bytes());
}

fn put_ids(buffer: &mut Vec<u8>, rows: &[usize]) {
    // One dimension, no nulls, the element type, the length and the lower bound.
    let header = [1, 0, Type::INT8.oid(), rows.len() as u32, 1];
    let mut array: Vec<u8> = header.into_iter().flat_map(u32::to_be_bytes).collect();
    rows.iter().for_each(|&row| put_id(&mut array, row));
    put_value(buffer, &array);
}
