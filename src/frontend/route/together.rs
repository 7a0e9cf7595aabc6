//! Many keys at once: each at its owner, and all by one future.
//!
//! A future for each key, with a timer of its own, costs more than everything else that a frontend does for it.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::hold::is_network_status;
use super::{Asking, Routed, Router, call, next};
use crate::frontend::no_answer::NoAnswer;
use crate::frontend::nodes::Routing;
use crate::frontend::read_mode::ReadMode;
use crate::hash::KeyHash;
use crate::overload::shares::Place;
use crate::rpc::pipeline::{Begun, CallError};
use crate::rpc::proto::{Role, Status};
use crate::topology::model::group::Group;

/// The most keys that are asked for so: each answer that comes costs a look at all that are missing.
pub(in crate::frontend) const TOGETHER_MAX: usize = 512;

/// A key that its owner was asked for.
struct Asked<'a> {
    /// Its place among the keys.
    number: usize,
    begun: Begun<'a>,
    _place: Place,
}

impl Router {
    /// Asks the owners of these numbered keys, and passes each reply to `on_reply` as it arrives. `mode` must allow cached
    /// values.
    ///
    /// A key that gets no reply is left to [`get`](Router::get). That applies to all keys if an owner is unreachable, the
    /// near cache may serve them or the request is traced. It applies to the remaining ones once an owner is lost or rejects its
    /// role, a key must be held, or `on_reply` returns false. Cancel-safe.
    pub(in crate::frontend) async fn get_together(
        &self,
        (mode, group): (ReadMode, &Group),
        keys: Vec<(usize, Bytes)>,
        (until, span): Asking<'_>,
        mut on_reply: impl FnMut(usize, Result<Routed, NoAnswer>) -> bool,
    ) {
        let (routing, began) = (self.routing(), self.clock.now());
        let is_there = |(_, key): &(usize, Bytes)| {
            let next = next(&routing, KeyHash::of(group.id, key), &[], &[]);
            next.is_some_and(|(_, role)| role == Role::Owner)
        };
        // Before anything is sent: a key whose owner is lost is not to wait for a slow one.
        let may_borrow = self.borrows && mode.allows_near_cache();
        if may_borrow || span.is_traced() || !keys.iter().all(is_there) {
            return;
        }
        let mut waiting = Vec::with_capacity(keys.len());
        let mut is_ordinary = true;
        for (number, key) in keys {
            match self.begin(&routing, (mode, group), key, until) {
                Some(Ok((begun, _place))) => waiting.push(Asked {
                    number,
                    begun,
                    _place,
                }),
                Some(Err(refusal)) => is_ordinary &= on_reply(number, Err(refusal)),
                None => is_ordinary = false,
            }
        }
        let all = poll_fn(|cx| {
            waiting.retain_mut(|asked| match Pin::new(&mut asked.begun).poll(cx) {
                Poll::Pending => true,
                Poll::Ready(Ok(reply)) if reply.answer.status() != Status::NotOwner => {
                    if is_network_status(reply.answer.status()) && self.isolation.holds(&routing) {
                        is_ordinary = false;
                        return false;
                    }
                    // Whatever is left to `get` is counted there.
                    self.budget.first_attempt(self.clock.now());
                    self.note_load_time(group, &reply.answer, began);
                    let role = Role::Owner;
                    is_ordinary &= on_reply(asked.number, Ok(Routed { reply, role }));
                    false
                }
                Poll::Ready(_) => {
                    is_ordinary = false;
                    false
                }
            });
            if waiting.is_empty() || !is_ordinary {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        if timeout_at(until, all).await.is_err() {
            for asked in waiting {
                self.budget.first_attempt(self.clock.now());
                on_reply(asked.number, Err(NoAnswer::Deadline));
            }
        }
    }

    /// Asks the owner of a key; none if it cannot be asked now. An error if there is no room.
    fn begin<'a>(
        &self,
        routing: &'a Routing,
        (mode, group): (ReadMode, &Group),
        key: Bytes,
        until: Instant,
    ) -> Option<Result<(Begun<'a>, Place), NoAnswer>> {
        let (owner, role) = next(routing, KeyHash::of(group.id, &key), &[], &[])?;
        let pipeline = routing.reachable(owner).filter(|_| role == Role::Owner)?;
        let place = match self.gate.enter(group) {
            Ok(place) => place,
            Err(refusal) => return Some(Err(refusal)),
        };
        let mut call = call(mode.call(role), group, routing);
        let key = mode.attach(&mut call, key);
        match pipeline.begin(call, key, (until, None)) {
            Ok(begun) => Some(Ok((begun, place))),
            Err(CallError::Overloaded(full)) => Some(Err(self.gate.refused(group, full))),
            Err(CallError::Unreachable | CallError::Lost) => None,
        }
    }
}
