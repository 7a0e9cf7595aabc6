//! Registry of inbound streams, used to send rejections back to peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use super::proto;
use super::wire::Refusal;
use crate::envelope::Sender;

/// The response channel of one stream.
pub(super) type Nacks = mpsc::Sender<Result<proto::Nack, Status>>;

/// The open inbound streams and their senders.
#[derive(Debug, Default)]
pub(super) struct Senders(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    open: BTreeMap<u64, (Sender, Nacks)>,
}

impl Senders {
    /// Reports the refusal to `sender` on each of its streams; false if it has none.
    pub(super) fn refuse(&self, sender: Sender, refusal: Refusal) -> bool {
        let table = self.0.lock();
        let streams = table
            .open
            .values()
            .filter(|(stream_sender, _)| *stream_sender == sender);
        // If the channel is full, rejections are already pending.
        streams.fold(false, |_, (_, nacks)| {
            let _ = nacks.try_send(Ok(refusal.into()));
            true
        })
    }

    /// Registers a stream of `sender` until the returned guard is dropped.
    pub(super) fn register(self: &Arc<Self>, sender: Sender, nacks: Nacks) -> Registration {
        let mut table = self.0.lock();
        table.next += 1;
        let number = table.next;
        table.open.insert(number, (sender, nacks));
        Registration {
            senders: Arc::clone(self),
            number,
        }
    }
}

/// Unregisters a stream on drop.
pub(super) struct Registration {
    senders: Arc<Senders>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.senders.0.lock().open.remove(&self.number);
    }
}
