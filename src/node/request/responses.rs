//! Builds responses in their wire format.

use crate::cache::{Entry, Kind};
use crate::ids::{Epoch, Millis};
use crate::rpc::pipeline::behind;
use crate::rpc::proto::{Answer, Detail, Status, Via};
use crate::rpc::status;
use crate::rpc::wire::ResponseItem;

/// A response with a status and a message, but no value.
pub(in crate::node) fn refusal(id: u64, status: Status, message: &str) -> ResponseItem {
    ResponseItem {
        answer: Answer {
            id,
            status: status.into(),
            message: message.to_owned(),
            ..Answer::default()
        },
        value: None,
    }
}

/// The response to a successful delete or expire.
pub(in crate::node) fn done(id: u64) -> ResponseItem {
    refusal(id, Status::Ok, "")
}

/// The response when this node does not serve the key in its view of `epoch`.
pub(in crate::node) fn not_owner(id: u64, epoch: Epoch) -> ResponseItem {
    let mut item = refusal(id, Status::NotOwner, "another member owns this key");
    item.answer.epoch = epoch.0;
    item
}

/// The source of a response.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Provenance {
    pub(in crate::node) via: Via,
    pub(in crate::node) stored: bool,
    pub(in crate::node) collapsed: bool,
    pub(in crate::node) detail: Detail,
    /// The value may miss commits older than `max_staleness`. This mark replaces `detail`.
    pub(in crate::node) is_behind: bool,
}

impl Provenance {
    /// The provenance of a value from the cache.
    pub(in crate::node) fn new(via: Via, detail: Detail) -> Self {
        Self {
            via,
            stored: false,
            collapsed: false,
            detail,
            is_behind: false,
        }
    }
}

/// [`for_entry`] for a fresh value without a mark.
#[inline(always)]
pub(in crate::node) fn for_hit(id: u64, entry: Entry, now: Millis) -> ResponseItem {
    let answer = Answer {
        id,
        status: Status::Ok.into(),
        via: Via::Hit.into(),
        age_ms: entry.age_ms(now),
        ttl_ms: entry.ttl_left_ms(now),
        ..Answer::default()
    };
    let value = Some(entry);
    ResponseItem { answer, value }
}

/// Builds the response for an entry: a value, an absence or a load error.
pub(in crate::node) fn for_entry(
    id: u64,
    entry: Entry,
    provenance: Provenance,
    now: Millis,
) -> ResponseItem {
    let (status, message) = match entry.kind() {
        Kind::Value => (Status::Ok, String::new()),
        Kind::Negative => (
            Status::Absent,
            "the key does not exist in the origin".into(),
        ),
        Kind::Error(kind) => {
            let message = entry.error().map(|error| error.message).unwrap_or_default();
            (status::of_load(kind), message)
        }
    };
    let mut answer = Answer {
        id,
        status: status.into(),
        via: provenance.via.into(),
        age_ms: entry.age_ms(now),
        ttl_ms: entry.ttl_left_ms(now),
        stored: provenance.stored,
        collapsed: provenance.collapsed,
        message,
        detail: provenance.detail.into(),
        ..Answer::default()
    };
    if provenance.is_behind && matches!(status, Status::Ok | Status::Absent) {
        behind::mark(&mut answer);
    }
    let value = (entry.kind() == Kind::Value).then_some(entry);
    ResponseItem { answer, value }
}
