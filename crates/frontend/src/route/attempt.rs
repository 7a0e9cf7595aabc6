//! The trace span of one call to a member.

use super::Candidate;
use crate::nodes::Routing;
use gcache_rpc::pipeline::CallError;
use gcache_rpc::proto::Role;
use gcache_rpc::wire::Reply;
use gcache_runtime::trace::{Span, SpanKind};
use gcache_types::ids::SpanContext;

/// The span of one call.
pub(super) struct Attempt(Span);

#[inline]
pub(super) fn attempt(span: &Span, routing: &Routing, (member, role): Candidate) -> Attempt {
    let mut attempt = span.part("ask", SpanKind::Client);
    if attempt.is_traced() {
        let name = routing.view.at(member).name.to_string();
        attempt.set("gcache.node", name);
        let role = match role {
            Role::Owner => "owner",
            Role::Standby => "standby",
            Role::LastResort => "last-resort",
        };
        attempt.set("gcache.role", role);
    }
    Attempt(attempt)
}

impl Attempt {
    pub(super) fn context(&self) -> Option<SpanContext> {
        self.0.context()
    }

    /// Ends the span with the call's result, which is `None` if the deadline came first.
    #[inline]
    pub(super) fn finish(&mut self, result: Option<&Result<Reply, CallError>>) {
        if !self.0.is_traced() {
            return;
        }
        match result {
            Some(Ok(_)) => {}
            Some(Err(error)) => self.0.fail(error.to_string()),
            None => self.0.fail("no response before the request deadline"),
        }
        self.0 = Span::default();
    }
}
