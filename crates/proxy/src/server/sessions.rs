//! The proxy's open sessions, for cancel requests and for shutdown.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::sync::{mpsc, oneshot};

/// The signals that can wait for one session. Further cancel requests only go to the server.
const MAX_SIGNALS: usize = 4;

/// A request to a session's task.
#[derive(Debug)]
pub(super) enum Signal {
    /// The reply is whether the server should get the cancel request too.
    Cancel(oneshot::Sender<bool>),
    /// Close the connection between transactions.
    Drain,
}

struct Entry {
    /// The body of its `BackendKeyData`, once the server has sent that.
    key: Option<Box<[u8]>>,
    /// A host name can lead to several servers.
    server: IpAddr,
    /// The server's own key, if the client has another.
    server_key: Option<Box<[u8]>>,
    is_cancelled: bool,
    signals: mpsc::Sender<Signal>,
}

/// Where a cancel request goes.
pub(super) struct Target {
    pub(super) server: IpAddr,
    pub(super) key: Box<[u8]>,
    /// Whether the server should get the request.
    pub(super) reply: oneshot::Receiver<bool>,
}

#[derive(Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    last_id: u64,
    is_draining: bool,
}

#[derive(Default)]
pub(super) struct Sessions(Mutex<Table>);

/// Removes its session when dropped.
pub(super) struct Registration<'a> {
    sessions: &'a Sessions,
    id: u64,
    pub(super) signals: mpsc::Receiver<Signal>,
}

impl Sessions {
    pub(super) fn register(
        &self,
        server: IpAddr,
        server_key: Option<Box<[u8]>>,
    ) -> Registration<'_> {
        let ((sender, signals), mut table) = (mpsc::channel(MAX_SIGNALS), self.0.lock());
        if table.is_draining {
            let _has_room = sender.try_send(Signal::Drain);
        }
        table.last_id += 1;
        let (id, key) = (table.last_id, None);
        table.entries.insert(
            id,
            Entry {
                key,
                server,
                server_key,
                is_cancelled: false,
                signals: sender,
            },
        );
        Registration {
            sessions: self,
            id,
            signals,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().entries.len()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.0.lock().is_draining
    }

    pub(super) fn drain(&self) {
        let mut table = self.0.lock();
        table.is_draining = true;
        for entry in table.entries.values() {
            // A session that misses this ends with the grace period.
            let _has_room = entry.signals.try_send(Signal::Drain);
        }
    }

    /// Takes a cancel request. `None` if no session has this key.
    pub(super) fn cancel(&self, key: &[u8]) -> Option<Target> {
        let mut table = self.0.lock();
        let has_key =
            |entry: &&mut Entry| entry.key.as_ref().is_some_and(|it| it.ct_eq(key).into());
        let (entry, (sender, reply)) = (
            table.entries.values_mut().find(has_key)?,
            oneshot::channel(),
        );
        let _has_room = entry.signals.try_send(Signal::Cancel(sender));
        entry.is_cancelled = true;
        Some(Target {
            server: entry.server,
            key: entry.server_key.as_deref().unwrap_or(key).into(),
            reply,
        })
    }
}

impl Registration<'_> {
    /// Returns whether a cancel request has used its key, and so may still reach the server.
    pub(super) fn end(self) -> bool {
        let entry = self.sessions.0.lock().entries.remove(&self.id);
        entry.is_none_or(|it| it.is_cancelled)
    }

    pub(super) fn set_key(&self, key: Box<[u8]>) {
        if let Some(entry) = self.sessions.0.lock().entries.get_mut(&self.id) {
            entry.key = Some(key);
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.sessions.0.lock().entries.remove(&self.id);
    }
}
