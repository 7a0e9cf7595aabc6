//! Discards the connection of a cancelled statement.

use super::connections::Connection;
use super::lanes::LaneSlot;
use crate::ids::GroupId;
use crate::origin::error::PgError;

/// Runs `work` on the connection of `slot`, and discards the connection if the future is dropped early. The next
/// statement would otherwise queue behind one that may never complete.
pub(crate) async fn discard_on_cancel<T>(
    slot: &LaneSlot<Connection, GroupId>,
    work: impl Future<Output = Result<T, PgError>>,
) -> Result<T, PgError> {
    let mut guard = DiscardGuard(Some(slot));
    let result = work.await;
    guard.0 = None;
    if slot.discard_if_expired() {
        slot.retire();
    }
    result
}

/// Discards the connection when dropped.
struct DiscardGuard<'a>(Option<&'a LaneSlot<Connection, GroupId>>);

impl Drop for DiscardGuard<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            slot.discard();
            slot.retire();
        }
    }
}
