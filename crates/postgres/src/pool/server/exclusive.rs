//! Connections for the loads of statement groups, which may run for much longer than `origin.timeout`.
//!
//! Nothing is pipelined behind such a statement, and closing its connection stops it. Unlike a cancel request, that
//! cannot reach another server or a later statement.

use std::sync::{Arc, Weak};

use deadpool_postgres::StatementCache;
use futures_util::FutureExt;
use parking_lot::Mutex;

use super::Server;
use crate::pool::connections::Connection;

/// The direct connections whose sessions have the extended timeout, identified by their statement caches.
#[derive(Default)]
pub(crate) struct ExtendedSessions(Mutex<Vec<Weak<StatementCache>>>);

impl Server {
    /// Gives a connection that was just checked out the extended or the ordinary statement timeout. A session keeps it
    /// until the other is needed, so that consecutive loads cost no additional statement.
    pub(super) fn set_timeout(&self, connection: &mut Connection, is_extended: bool) {
        let session = self.connections.dialer().session();
        if let Some(begin) = &mut connection.begin {
            if is_extended {
                *begin = session.extend_transaction(begin).into();
            }
            return;
        }
        let (client, mut sessions) = (connection.client(), self.extended.0.lock());
        let is_own = |it: &Weak<_>| it.as_ptr() == Arc::as_ptr(&client.statement_cache);
        if sessions.iter().any(is_own) == is_extended {
            return;
        }
        sessions.retain(|it| it.strong_count() > 0 && !is_own(it));
        sessions.extend(is_extended.then(|| Arc::downgrade(&client.statement_cache)));
        // The first poll sends the request, so the next statement follows it in the same round trip.
        let _sent = client
            .batch_execute(&session.switch_timeout(is_extended))
            .now_or_never();
    }

    /// Returns a guard that closes an exclusive connection, unless it is told otherwise.
    pub(crate) fn close_on_drop<'a>(&'a self, connection: &'a Connection) -> CloseGuard<'a> {
        CloseGuard {
            server: self,
            connection: Some(connection),
        }
    }
}

/// See [`Server::close_on_drop`].
pub(crate) struct CloseGuard<'a> {
    server: &'a Server,
    connection: Option<&'a Connection>,
}

impl CloseGuard<'_> {
    pub(crate) fn keep_open(mut self) {
        if let Some(connection) = self.connection.take() {
            connection.discard_if_expired();
        }
    }
}

impl Drop for CloseGuard<'_> {
    fn drop(&mut self) {
        let Some(connection) = self.connection else {
            return;
        };
        connection.discard();
        // A slow statement looks like a broken network, on which each idle connection would hang another load.
        let since = connection.silent_since();
        if since.elapsed() >= self.server.load_timeout / 2 {
            self.server.connections.discard_unresponsive(since);
        }
    }
}
