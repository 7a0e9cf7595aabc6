//! Ends a held read with gcache's reply. Pure.

use std::time::Duration;

use super::machine::{HeldRead, Next, Phase, decline};
use super::verify::Comparison;
use crate::proxy::client::commands::Reply;
use crate::proxy::session::relay::{Context, Relay};
use crate::proxy::session::tracker::IDLE;
use crate::statements::usage::Outcome;

/// A hit restarts an idle timeout of which it has used more than one part in this many.
const IDLE_SHARE: u32 = 100;

impl Relay {
    /// Takes gcache's reply, or `None` if there was none in time.
    pub(crate) fn complete_lookup(&mut self, reply: Option<&Reply>, context: Context<'_>) {
        if let Some(mut held) = self.held.take() {
            let next = match reply {
                // The server may have sent an error meanwhile, which must be the last message.
                Some(reply) if !self.tracker.is_lost() => self.serve(&mut held, reply, context),
                _ => Next::Release(Outcome::Unavailable),
            };
            self.apply(held, next, context);
            self.resume(context);
        }
    }

    fn serve(&mut self, held: &mut HeldRead, reply: &Reply, context: Context<'_>) -> Next {
        let Phase::Result { encoding, lookup } = &mut held.phase else {
            return Next::Release(Outcome::Unavailable);
        };
        let (outcome, now, is_in_transaction) =
            (reply.outcome(), context.now, self.tracker.status != IDLE);
        let replies = reply
            .result()
            .map(|it| held.batch.replies(it, encoding, is_in_transaction));
        if let Some(None) = replies {
            return decline(held, Outcome::Arguments, context);
        }
        let (mut shared, waited) = (context.shared.lock(), now.saturating_sub(held.answered_at));
        shared.record_lookup(&held.read, held.key, outcome, reply.skip(), now);
        let Some(replies) = replies.flatten() else {
            return Next::Release(outcome);
        };
        if outcome == Outcome::Hit && held.is_sample {
            shared.record_hit_time(&held.read, now.saturating_sub(held.sent_at));
        }
        if let Some(lookup) = lookup.take() {
            self.comparison = Some(Box::new(Comparison::new(
                &held.read, *lookup, reply, &replies,
            )));
            return Next::Release(if outcome == Outcome::Hit {
                Outcome::VerifiedHit
            } else {
                outcome
            });
        }
        let time = if outcome == Outcome::Hit {
            Duration::ZERO
        } else {
            waited
        };
        shared.count(Some(&held.read), outcome, time);
        drop(shared);
        if is_in_transaction && held.batch.keeps_portal() {
            self.portal_description = Some(held.batch.portal_description(encoding));
        }
        let settings = self.session.settings.as_ref();
        let idle_timeout =
            settings.and_then(|(_, it)| it.idle_timeouts[usize::from(is_in_transaction)]);
        if idle_timeout.is_some_and(|(_, it)| waited > it / IDLE_SHARE) {
            self.sender().sync();
        }
        Next::Answer(replies)
    }
}
