//! Builds responses in their wire format.

use gcache_core::cache::{Entry, Kind};
use gcache_rpc::pipeline::behind;
use gcache_rpc::proto::{Answer, Detail, Status, Via};
use gcache_rpc::status;
use gcache_rpc::wire::ResponseItem;
use gcache_types::ids::{Epoch, Millis};

/// A response with a status and a message, but no value.
pub(crate) fn refusal(id: u64, status: Status, message: &str) -> ResponseItem {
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
pub(crate) fn done(id: u64) -> ResponseItem {
    refusal(id, Status::Ok, "")
}

/// The response when this node does not serve the key in its view of `epoch`.
pub(crate) fn not_owner(id: u64, epoch: Epoch) -> ResponseItem {
    let mut item = refusal(id, Status::NotOwner, "another member owns this key");
    item.answer.epoch = epoch.0;
    item
}

/// The source of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provenance {
    pub(crate) via: Via,
    pub(crate) stored: bool,
    pub(crate) collapsed: bool,
    pub(crate) detail: Detail,
    /// The value may miss commits older than `max_staleness`. This mark replaces `detail`.
    pub(crate) is_behind: bool,
}

impl Provenance {
    /// The provenance of a value from the cache.
    pub(crate) fn new(via: Via, detail: Detail) -> Self {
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
pub(crate) fn for_hit(id: u64, entry: Entry, now: Millis) -> ResponseItem {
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
pub(crate) fn for_entry(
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
