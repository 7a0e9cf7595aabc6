//! Decides by a check's replies whether a hit would equal an execution in this session. Pure.

use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::exchange::{self, Replies};
use super::expected::{Cause, Expected, Settings};
use super::queries::{self, Access, Check, Objects, ShortCheck, restricted_functions};
use crate::proxy::client::commands::Lookup;
use crate::proxy::protocol::wire::Description;
use crate::proxy::read::machine::{HeldRead, Next, Phase, decline};
use crate::proxy::session::relay::{Action, Context, Relay};
use crate::proxy::session::tracker::{IDLE, Purpose, statement_name};
use crate::statements::usage::Outcome;

/// After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
const RECHECK: Duration = Duration::from_secs(1);

/// The backend is idle during a lookup, which may therefore use only half of an idle timeout of at least this length.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(200);

impl Relay {
    pub(crate) fn fail_check(&mut self, causes: Vec<Cause>, context: Context<'_>) -> Next {
        let session = &mut self.session;
        session.failed_checks = session.failed_checks.saturating_add(1);
        if session.failed_checks > 1 {
            session.bypass_until = context.now + RECHECK;
        }
        context.shared.lock().count_bypass(&causes);
        session.causes = causes;
        Next::Release(Outcome::Session)
    }

    /// Decides by the replies to a check.
    pub(crate) fn judge(
        &mut self,
        held: &mut HeldRead,
        replies: &Replies,
        context: Context<'_>,
    ) -> Next {
        let Some(row) = replies.row(Purpose::ShortCheck) else {
            return self.judge_full(held, replies, context);
        };
        let is_allowed =
            (held.objects.as_ref()).is_some_and(|it| Access::parse(row, it) == Access::Allowed);
        let after = ShortCheck::parse(row, self.session.timeline.as_deref())
            .filter(|_| queries::state(row) == self.session.state);
        match after.zip(self.session.settings.as_ref()) {
            Some((after, (_, settings))) if is_allowed && !self.tracker.may_have_changed => {
                if held.is_sample {
                    let time = context.now.saturating_sub(held.sent_at);
                    context.shared.lock().short_checks.add(time);
                }
                self.look_up(held, replies, after, settings.clone(), context)
            }
            _ => {
                self.tracker.may_have_changed = true;
                self.send_check(held, context)
            }
        }
    }

    fn judge_full(&mut self, held: &mut HeldRead, replies: &Replies, context: Context<'_>) -> Next {
        self.tracker.may_have_changed = true;
        let row = replies.row(Purpose::Check).unwrap_or_default();
        let check = Check::parse(row, &held.expected);
        let Some((settings, check)) =
            check.and_then(|it| Some((self.settings(&it, &held.expected)?, it)))
        else {
            self.session.check = None;
            return self.fail_check(vec![("denied-check", Vec::new())], context);
        };
        let prepared = (replies.row(Purpose::Prepared)).map_or(Some(Vec::new()), queries::names);
        let is_reserved = |name: &&[u8]| name.starts_with(exchange::NAME);
        let Some(prepared) = prepared.filter(|it| !it.iter().any(is_reserved)) else {
            self.session.forget_check();
            return self.fail_check(vec![("reserved-name", Vec::new())], context);
        };
        let is_in_transaction = self.tracker.status != IDLE;
        if is_in_transaction && (check.has_written || !settings.is_read_committed) {
            self.session.is_transaction_relayed = true;
            return Next::Release(Outcome::Transaction);
        }
        let idle_timeout = settings.idle_timeouts[usize::from(is_in_transaction)];
        let causes = causes(&check, &settings, idle_timeout);
        if !causes.is_empty() {
            return self.fail_check(causes, context);
        }
        let session = &mut self.session;
        (session.failed_checks, session.checked_at) = (0, held.sent_at);
        session.state = queries::state(row);
        session.timeline = check.timeline.map(str::to_owned);
        check.role.clone_into(&mut session.role);
        self.tracker.may_have_changed = replies.has_new_parameter;
        // SQL has reused these names.
        prepared.iter().for_each(|it| self.tracker.forget(it));
        let name = held.batch.statement.as_deref().map(statement_name);
        if name.is_some_and(|it| prepared.contains(&it)) {
            self.tracker.may_have_changed = true;
            return Next::Release(Outcome::Arguments);
        }
        self.look_up(held, replies, check.after, settings, context)
    }

    /// Continues with a read whose session equals gcache's.
    fn look_up(
        &mut self,
        held: &mut HeldRead,
        replies: &Replies,
        after: String,
        settings: Settings,
        context: Context<'_>,
    ) -> Next {
        self.session.lookups = self.session.lookups.saturating_add(1);
        if let Some(functions) = replies
            .row(Purpose::Restricted)
            .and_then(restricted_functions)
        {
            let until = held.sent_at + held.expected.max_staleness;
            if context.shared.lock().set_restricted(functions, until) {
                held.objects = None;
            }
        }
        let Some(description) = self.description(held, replies, context.now) else {
            return decline(held, Outcome::Arguments, context);
        };
        let Some(objects) = held.objects.clone() else {
            let (query, arguments) = Objects::query(&held.read.sql, &description, &held.expected);
            let mut sender = self.sender();
            sender.protected(|sender| {
                // This fails unless every name of the text exists, which the query alone would not notice.
                sender.describe_again(&held.read);
                sender.run(
                    Purpose::Resolve,
                    &query,
                    &arguments.each_ref().map(String::as_str),
                );
            });
            sender.sync();
            return Next::Wait(Phase::Objects);
        };
        if let Some(outcome) = self.authorize(held, &objects, replies, context) {
            return Next::Release(outcome);
        }
        let size = |arguments: &[Option<String>]| {
            arguments.iter().flatten().map(String::len).sum::<usize>()
        };
        let converted = held.batch.convert(description, &objects.text_types);
        let Some((arguments, encoding)) =
            converted.filter(|it| size(&it.0) <= held.expected.max_argument_bytes)
        else {
            return decline(held, Outcome::Arguments, context);
        };
        // The database applies the statement's timeout itself, once the read is released.
        let idle_timeout = settings.idle_timeouts[usize::from(self.tracker.status != IDLE)];
        let limits = [
            settings.statement_timeout,
            idle_timeout.map(|(_, it)| it / 2),
        ];
        let lookup = Lookup {
            sql: held.read.text().to_owned(),
            arguments,
            zone: settings.zone,
            interval_style: settings.interval_style,
            after,
            wait: limits
                .into_iter()
                .flatten()
                .fold(held.expected.max_wait, Duration::min),
        };
        let kept = context.is_verifying.then(|| Box::new(lookup.clone()));
        self.actions.push(Action::LookUp(lookup));
        Next::Wait(Phase::Result {
            encoding,
            lookup: kept,
        })
    }

    fn settings(&mut self, check: &Check<'_>, expected: &Expected) -> Option<Settings> {
        let hash = xxh3_64(check.settings);
        if self
            .session
            .settings
            .as_ref()
            .is_none_or(|(it, _)| *it != hash)
        {
            self.session.settings = Some((hash, expected.compare(&check.setting_values()?)?));
        }
        self.session.settings.as_ref().map(|(_, it)| it.clone())
    }

    /// The read's description, unless a hit would differ from an execution.
    fn description(
        &mut self,
        held: &HeldRead,
        replies: &Replies,
        now: Duration,
    ) -> Option<Description> {
        match (&replies.new_description, &held.batch.statement) {
            (Some(new), Some(name)) if Some(new) != replies.description.as_ref() => {
                self.tracker.forget(name);
                return None;
            }
            (Some(_), _) => held.read.set_parsed_at(now),
            (None, _) => {}
        }
        replies.description.clone().filter(|_| !replies.has_notice)
    }

    /// Returns the outcome of a read whose role may not get gcache's result.
    fn authorize(
        &self,
        held: &HeldRead,
        objects: &Arc<Objects>,
        replies: &Replies,
        context: Context<'_>,
    ) -> Option<Outcome> {
        let rows =
            [Purpose::Privileges, Purpose::Check, Purpose::ShortCheck].map(|it| replies.row(it));
        let unforgeable = rows[0];
        let access = rows
            .into_iter()
            .flatten()
            .map(|it| Access::parse(it, objects))
            .max();
        let (mut shared, max_staleness) = (context.shared.lock(), held.expected.max_staleness);
        let shape = shared.shape(&held.read);
        let permission = shape.permission(&self.session.user);
        match access {
            Some(Access::Allowed) => {
                let is_same = permission
                    .objects
                    .as_ref()
                    .is_some_and(|it| Arc::ptr_eq(it, objects));
                if unforgeable.is_some() && is_same {
                    permission.verified_until = held.sent_at + max_staleness;
                }
                permission.denials = 0;
                objects.may_read_others.then_some(Outcome::Function)
            }
            Some(Access::Outdated) => {
                permission.objects = None;
                shape.paused_until = context.now + max_staleness;
                Some(Outcome::Unavailable)
            }
            _ => {
                (permission.denials, permission.role) = (
                    permission.denials.saturating_add(1),
                    self.session.role.clone(),
                );
                if permission.denials > 1 {
                    permission.denied_until = context.now + RECHECK;
                }
                shared.count_bypass(&[("privileges", vec![self.session.role.clone()])]);
                Some(Outcome::Session)
            }
        }
    }
}

/// Why a session's reads can have other results than gcache's.
fn causes(
    check: &Check<'_>,
    settings: &Settings,
    idle_timeout: Option<(&str, Duration)>,
) -> Vec<Cause> {
    let mut causes = Vec::from_iter(check.cause.iter().chain(&settings.differences).cloned());
    if !settings.is_read_committed {
        let arguments = ["default_transaction_isolation", "read committed"];
        causes.push(("fixed-setting", arguments.map(String::from).into()));
    }
    if let Some((name, _)) = idle_timeout.filter(|(_, it)| *it < MIN_IDLE_TIMEOUT) {
        causes.push((
            "idle-timeout",
            vec![name.to_owned(), format!("{MIN_IDLE_TIMEOUT:?}")],
        ));
    }
    causes
}
