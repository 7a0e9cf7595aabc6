//! Registers the client's requests as they are forwarded. Pure.

use super::{Context, Relay};
use crate::proxy::check::exchange;
use crate::proxy::policy::presumed;
use crate::proxy::prepared::texts;
use crate::proxy::protocol::statement::Statement;
use crate::proxy::protocol::wire::Reader;
use crate::proxy::session::tracker::{Effect, Request, statement_name};

/// Whether analyzing a statement could change the session. The input of a literal can run a domain's constraint.
fn may_run_code(statement: Option<&Statement>, context: Context<'_>) -> bool {
    !matches!(statement, Some(Statement::Read(read)) if context.shared.lock().is_matched(read))
}

impl Relay {
    /// Registers a message of the client's. `body` may be only its start.
    pub(crate) fn track(&mut self, kind: u8, body: &[u8], is_whole: bool, context: Context<'_>) {
        let request = match (kind, body) {
            (b'P', _) => self.parse(body, is_whole, context),
            (b'B', _) => Request::Bind {
                is_unnamed: body.starts_with(&[0]),
            },
            (b'D', _) => {
                if let [b'S', name @ .., _] = body {
                    self.tracker.may_have_changed = self.tracker.may_have_changed
                        || may_run_code(self.tracker.statement(name), context);
                }
                Request::Describe {
                    is_unnamed_portal: body == b"P\0",
                }
            }
            (b'E', _) => {
                let bound = std::mem::replace(&mut self.bound, Effect::Unknown);
                let is_unnamed = body.starts_with(&[0]);
                self.tracker
                    .execute(if is_unnamed { bound } else { Effect::Unknown });
                Request::Execute
            }
            (b'C', [b'S', name @ .., _]) => Request::Close(Some(statement_name(name).into())),
            (b'C', _) => Request::Close(None),
            (b'S', _) => Request::Sync,
            (b'Q', _) => Request::Query,
            (b'F', _) => {
                self.tracker.execute(Effect::Unknown);
                Request::FunctionCall
            }
            (b'c' | b'f', _) => Request::CopyEnd,
            _ => return,
        };
        self.tracker.send(request, None);
    }

    fn parse(&mut self, body: &[u8], is_whole: bool, context: Context<'_>) -> Request {
        let mut reader = Reader(body);
        let name: Box<[u8]> = statement_name(reader.string().unwrap_or(body)).into();
        let text = reader
            .string()
            .zip(reader.list(Reader::u32))
            .filter(|_| is_whole);
        let statement = text.map(|(sql, types)| {
            if name.is_empty() {
                presumed::classify(sql, types, context.shared, context.now)
            } else {
                texts::classify(sql, types, context.shared, context.now)
            }
        });
        if name.starts_with(exchange::NAME) {
            self.session.forget_check();
        }
        self.tracker.may_have_changed =
            self.tracker.may_have_changed || may_run_code(statement.as_ref(), context);
        Request::Parse(name, statement.unwrap_or(Statement::Other))
    }
}
