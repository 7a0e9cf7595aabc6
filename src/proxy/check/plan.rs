//! Sends the requests with which the server checks a held read. Pure.

use std::sync::Arc;

use super::exchange::{CHECK_NAME, Sender};
use super::queries::{Access, Check, PREPARED, RESTRICTED, ShortCheck};
use crate::proxy::prepared::reserved::MAX_TWIN_BYTES;
use crate::proxy::read::machine::{HeldRead, Next, Phase};
use crate::proxy::session::relay::{Context, Relay};
use crate::proxy::session::tracker::Purpose;

/// A connection gets short checks only after this many lookups, because it may end before they pay.
const LASTING_LOOKUPS: u32 = 3;

/// A statement that stays prepared.
struct Prepared {
    name: String,
    /// Its text, if the server does not have it yet.
    text: Option<String>,
}

/// The requests of one check.
struct Plan {
    twin: Option<Prepared>,
    check: Prepared,
    is_short: bool,
    needs_restricted: bool,
    /// Whether SQL may have replaced a statement of the client's or of the proxy's.
    needs_prepared: bool,
    /// Whether the role's privileges are due for a query that the client cannot forge.
    needs_privileges: bool,
}

impl Relay {
    pub(crate) fn send_check(&mut self, held: &mut HeldRead, context: Context<'_>) -> Next {
        let plan = self.plan(held, context);
        let new_twin = plan.twin.as_ref().filter(|it| it.text.is_some());
        held.is_sample &= !(plan.needs_restricted
            || plan.needs_privileges
            || plan.check.text.is_some()
            || new_twin.is_some());
        let arguments = (held.objects.as_ref())
            .map_or(["{}"; 3], |it| it.arguments.each_ref().map(String::as_str));
        let (purpose, check_arguments) = if plan.is_short {
            (Purpose::ShortCheck, &[][..])
        } else {
            (Purpose::Check, &arguments[..])
        };
        let (read, mut sender) = (&*held.read, self.sender());
        if let Some(twin) = new_twin {
            sender.prepare_twin(read, &twin.name);
        } else if plan.twin.is_none() {
            sender.describe_read(read, held.batch.statement.as_deref());
        }
        sender.protected(|sender: &mut Sender<'_>| {
            if let Some(twin) = plan.twin.as_ref().filter(|it| it.text.is_none()) {
                sender.describe_twin(&twin.name);
            }
            // The types of its parameters date from its `Parse`, whereas gcache infers them from the current schema.
            if context.now > read.parsed_at() + held.expected.max_staleness {
                sender.describe_again(read);
            }
            if plan.needs_restricted {
                sender.run(Purpose::Restricted, RESTRICTED, &[]);
            }
            if plan.needs_privileges {
                sender.run(Purpose::Privileges, &Access::query(), &arguments);
            }
            if let Some(text) = &plan.check.text {
                sender.prepare(purpose, &plan.check.name, text);
            }
            if plan.needs_prepared {
                sender.run(Purpose::Prepared, PREPARED, &[]);
            }
            sender.check(
                purpose,
                &plan.check.name,
                check_arguments,
                held.batch.keeps_portal(),
            );
        });
        sender.sync();
        Next::Wait(Phase::Check)
    }

    /// Chooses the requests, and assumes that their statements will be prepared.
    fn plan(&mut self, held: &mut HeldRead, context: Context<'_>) -> Plan {
        let (session, now, mut shared) = (&mut self.session, context.now, context.shared.lock());
        let has_token = now >= shared.lacks_tokens_until;
        let needs_restricted = now >= shared.restricted_until;
        let permission = shared.shape(&held.read).permission(&session.user);
        if held.objects.is_none() {
            held.objects = permission.objects.clone().filter(|it| now < it.expires_at);
        }
        // Another connection may have replaced the objects that were verified.
        let is_same = (held.objects.as_ref().zip(permission.objects.as_ref()))
            .is_some_and(|(a, b)| Arc::ptr_eq(a, b));
        let is_verified = is_same && now < permission.verified_until;
        drop(shared);
        let form = (held.expected.id, has_token);
        let needs_parse = session.check != Some(form);
        if needs_parse {
            session.forget_check();
            (session.check, session.settings) = (Some(form), None);
        }
        let mut plan = Plan {
            twin: None,
            check: Prepared {
                name: CHECK_NAME.to_owned(),
                text: needs_parse.then(|| Check::query(&held.expected, has_token)),
            },
            is_short: false,
            needs_restricted,
            needs_prepared: self.tracker.may_have_changed
                && (!needs_parse || self.tracker.has_named_statements()),
            needs_privileges: held.objects.is_some() && !is_verified,
        };
        let is_unchanged = !needs_parse
            && !self.tracker.may_have_changed
            && now < session.checked_at + held.expected.max_staleness;
        if let Some(objects) = held.objects.as_ref().filter(|it| ShortCheck::exists(it))
            && is_unchanged
            && session.lookups >= LASTING_LOOKUPS
        {
            let (slot, sql) = (session.slots.get(objects), &*held.read.sql);
            let is_new = !std::mem::replace(&mut slot.has_short_check, true);
            plan.is_short = true;
            plan.check = Prepared {
                name: slot.check_name(),
                text: is_new.then(|| ShortCheck::query(objects, has_token)),
            };
            if held.batch.statement.is_none() && sql.len() <= MAX_TWIN_BYTES {
                let is_new = !std::mem::replace(&mut slot.has_twin, true);
                plan.twin = Some(Prepared {
                    name: slot.twin_name(),
                    text: is_new.then(|| sql.to_owned()),
                });
            }
        }
        plan
    }
}
