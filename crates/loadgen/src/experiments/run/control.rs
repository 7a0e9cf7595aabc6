//! The control of a throughput measurement: fixed work that runs beside the nodes.
//!
//! The same work takes more CPU time when other processes, including the other nodes, use the same cores and
//! caches. The control measures that, so that it is not taken for a cost of the cluster's size. Like a capped node, it
//! works in short bursts: it receives keys over TCP, looks them up, and sends the values.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

const KEYS: u64 = 5_000;
const VALUE_BYTES: usize = 200;

/// A reply fits in the socket's buffer, so one thread can serve both ends.
const KEYS_PER_MESSAGE: usize = 64;

/// A burst lasts about as long as a capped node's, so that cold caches weigh the same.
const MESSAGES_PER_BURST: usize = 150;
const PAUSE: Duration = Duration::from_millis(45);

/// The control's work so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    lookups: usize,
    cpu: Duration,
}

impl Totals {
    /// The CPU time per lookup since `earlier`, in microseconds.
    pub(super) fn cpu_us_since(self, earlier: Self) -> anyhow::Result<f64> {
        let (lookups, cpu) = (self.lookups - earlier.lookups, self.cpu - earlier.cpu);
        anyhow::ensure!(lookups > 0, "the control has stopped");
        Ok(1e6 * cpu.as_secs_f64() / lookups as f64)
    }
}

/// A running control. Its thread ends when this is dropped.
pub(super) struct Control(Arc<Mutex<Totals>>);

impl Control {
    #[expect(clippy::disallowed_methods, reason = "it sleeps on its own thread")]
    pub(super) fn start() -> io::Result<Self> {
        let (mut work, control) = (Work::new()?, Self(Arc::default()));
        let totals = Arc::downgrade(&control.0);
        std::thread::Builder::new().spawn(move || {
            while let Some(totals) = totals.upgrade()
                && let Ok(burst) = work.burst()
            {
                *totals.lock() = burst;
                std::thread::sleep(PAUSE);
            }
        })?;
        Ok(control)
    }

    pub(super) fn totals(&self) -> Totals {
        *self.0.lock()
    }
}

struct Work {
    client: TcpStream,
    server: TcpStream,
    values: HashMap<[u8; 8], Vec<u8>>,
    lookups: usize,
}

impl Work {
    fn new() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (server, _) = listener.accept()?;
        for stream in [&client, &server] {
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            stream.set_write_timeout(Some(Duration::from_secs(1)))?;
        }
        let values = (0..KEYS).map(|key| (key.to_le_bytes(), vec![1; VALUE_BYTES]));
        Ok(Self {
            client,
            server,
            values: values.collect(),
            lookups: 0,
        })
    }

    fn burst(&mut self) -> io::Result<Totals> {
        for _ in 0..MESSAGES_PER_BURST {
            let mut keys = [(); KEYS_PER_MESSAGE].map(|()| fastrand::u64(..KEYS).to_le_bytes());
            self.client.write_all(keys.as_flattened())?;
            self.server.read_exact(keys.as_flattened_mut())?;
            let found = keys.iter().filter_map(|key| self.values.get(key));
            let mut reply = found.map(Vec::as_slice).collect::<Vec<_>>().concat();
            self.server.write_all(&reply)?;
            self.client.read_exact(&mut reply)?;
            self.lookups += KEYS_PER_MESSAGE;
        }
        Ok(Totals {
            lookups: self.lookups,
            cpu: clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into(),
        })
    }
}
