//! Sends one statement of a load: acquires memory and a connection, retries failures, and delivers the rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::batch::{Asked, Landing};
use super::memory::{Lengths, Taken};
use super::plan::Plan;
use super::statement::{self, Told};
use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::ValueLimit;
use crate::origin::postgres::Shared;
use crate::origin::postgres::error::Failure;
use crate::origin::postgres::pool::server::{Lane, Server};
use crate::origin::postgres::replica::Replica;
use crate::ownership::fences::Need;
use crate::topology::model::group::Group;

/// The value bytes delivered between yields to the runtime, because delivery copies them.
const LANDED_AT_ONCE: usize = 256 << 10;

/// A connection is closed after a row above this size, because it retains a buffer of up to twice its largest row.
const BUFFER_KEPT: u64 = 4 << 20;

/// The server on which a statement runs.
#[derive(Clone)]
pub(in crate::origin::postgres) enum On {
    Primary,
    /// On this replica, if a connection to it meets these needs.
    Replica(Arc<Replica>, Arc<[Need]>),
    /// On this replica regardless of fences, because the primary is unreachable.
    Unfenced(Arc<Replica>),
}

/// One statement to send.
pub(in crate::origin::postgres) struct Request<'a, 'keys, 'land> {
    pub(super) group: &'a Group,
    pub(super) plan: &'a Arc<Plan>,
    pub(super) asked: &'a Asked,
    pub(super) landing: &'a Landing<'keys, 'land>,
    /// The numbers of its keys in `asked`.
    pub(super) keys: &'a [usize],
    /// The length above which a value is not returned.
    pub(super) max_row: u64,
    pub(super) on: &'a On,
    /// When to stop waiting for a lock.
    pub(super) deadline: Instant,
}

/// The result of a statement, apart from the rows already delivered.
pub(in crate::origin::postgres) struct Answered {
    /// The numbers and sizes of the keys whose rows exceeded the statement's limit.
    pub(in crate::origin::postgres) too_long: Vec<(usize, u64)>,
    pub(in crate::origin::postgres) lengths: Lengths,
}

impl On {
    pub(super) fn server<'a>(&'a self, shared: &'a Shared) -> &'a Server {
        match self {
            Self::Primary => &shared.primary,
            Self::Replica(replica, _) | Self::Unfenced(replica) => &replica.server,
        }
    }

    fn needs(&self) -> &[Need] {
        match self {
            Self::Primary | Self::Unfenced(_) => &[],
            Self::Replica(_, needs) => needs,
        }
    }

    /// Waits until the server is excluded from reads.
    async fn is_out(&self) {
        match self {
            Self::Primary => std::future::pending().await,
            Self::Replica(replica, _) => replica.is_out().await,
            Self::Unfenced(replica) => replica.is_no_fallback().await,
        }
    }
}

impl Shared {
    /// Sends one statement. On the primary, it is retried while a lock blocks it, and once on another connection after
    /// a connection failure: the statement is read-only, and an idle connection may have died undetected.
    pub(in crate::origin::postgres) async fn ask(
        self: &Arc<Self>,
        request: &Request<'_, '_, '_>,
    ) -> Result<Answered, Failure> {
        let group = request.group.id;
        if !matches!(request.on, On::Primary) {
            // No retries on a replica: the caller falls back to the primary.
            return self.send(request, Lane::Group(group)).await;
        }
        let attempt = |lane| async move {
            match self.send(request, lane).await {
                Err(failure)
                    if failure.error.kind == LoadErrorKind::Unavailable && failure.is_sent =>
                {
                    tracing::debug!(error = %failure.error, "retrying statement");
                    self.send(request, lane).await
                }
                answered => answered,
            }
        };
        self.primary
            .retry_locked(group, request.deadline, attempt)
            .await
    }

    /// Runs one statement in a separate task. If the caller is cancelled, the task holds the slot until the server has
    /// finished, and the connection accepts no further statements.
    async fn send(
        self: &Arc<Self>,
        request: &Request<'_, '_, '_>,
        lane: Lane,
    ) -> Result<Answered, Failure> {
        let &Request {
            group,
            plan,
            asked,
            landing,
            max_row,
            on,
            ..
        } = request;
        // An earlier attempt may have returned some rows.
        let keys = &asked.left(landing, request.keys)[..];
        // Always reserve memory first, so that no statement holds a slot while it waits for memory.
        let slot = self.plan_of(group.id);
        let seated = async {
            let room = self.room.take(max_row, &slot.share).await;
            Ok((room, self.seat_on(on.server(self), lane).await?))
        };
        let seated = tokio::select! {
            seated = seated => seated,
            () = on.is_out() => Err(out()),
        };
        let (room, seat) = seated.map_err(Failure::of_refusal)?;
        let began = Instant::now();
        let (told, rows) = mpsc::channel(1);
        let (plan, texts, shared) = (Arc::clone(plan), asked.keys(keys), Arc::clone(self));
        let server = on.clone();
        let running = tokio::spawn(async move {
            let _room: Taken = room;
            let ended = {
                let run = statement::run(&seat, &plan, (&texts, server.needs()), max_row, &told);
                let mut running = std::pin::pin!(run);
                tokio::select! {
                    ended = &mut running => Some(ended),
                    () = told.closed() => {
                        seat.give_up();
                        seat.condemn();
                        server.server(&shared).outlive(&seat, running).await;
                        None
                    }
                }
            };
            // A fatal error arrives shortly before the server closes the connection.
            let is_ended = match &ended {
                Some(Ok(longest)) => *longest > BUFFER_KEPT,
                Some(Err(failure)) => failure.is_lost,
                None => false,
            };
            if is_ended {
                seat.give_up();
            }
            if seat.give_up_if_over() || is_ended {
                seat.condemn();
            }
            // Release the slot before the caller resumes, so that its next statement can use it.
            drop(seat);
            ended
        });
        let limit = ValueLimit::of(&group.spec, self.transport_bytes);
        let hearing = hear(rows, (asked, landing), keys, limit.bytes);
        let answered = tokio::select! {
            answered = hearing => answered,
            () = on.is_out() => return Err(Failure::of_server(out())),
        };
        let ended = running.await.ok().flatten().unwrap_or_else(|| {
            let message = "the statement was abandoned";
            let error = LoadError::new(LoadErrorKind::Internal, message);
            Err(Failure::of_server(error))
        });
        self.count(group, on, (keys.len(), &answered), began.elapsed());
        ended.map(|_| answered)
    }

    fn count(&self, group: &Group, on: &On, (keys, answered): (usize, &Answered), took: Duration) {
        on.server(self).lanes.took(took);
        self.count_statement(took);
        let (read, longest) = answered.lengths.read;
        self.count_slow(group, (keys, read, longest), took);
    }
}

fn out() -> LoadError {
    let message = "the read replica is no longer in use";
    LoadError::new(LoadErrorKind::Unavailable, message)
}

/// Delivers a statement's rows until the channel closes, and collects their sizes.
async fn hear(
    mut rows: mpsc::Receiver<(usize, Told)>,
    (asked, landing): (&Asked, &Landing<'_, '_>),
    keys: &[usize],
    max_value: u64,
) -> Answered {
    let (mut too_long, mut lengths) = (Vec::new(), Lengths::default());
    let mut landed = 0;
    while let Some((place, told)) = rows.recv().await {
        match told {
            Told::Row(row) => {
                let bytes = row
                    .as_ref()
                    .map_or(0, |row| row.as_ref().map_or(0, Bytes::len));
                lengths.read = longer(lengths.read, bytes as u64);
                asked.land(landing, keys[place], row);
                landed += bytes;
                if landed >= LANDED_AT_ONCE {
                    landed = 0;
                    tokio::task::yield_now().await;
                }
            }
            Told::TooLong(bytes) => {
                // A value above the maximum is never read, so it must not raise the expected row size.
                if bytes <= max_value {
                    lengths.too_long = longer(lengths.too_long, bytes);
                }
                too_long.push((keys[place], bytes));
            }
        }
    }
    Answered { too_long, lengths }
}

/// Adds a row to a count and a maximum size.
fn longer((rows, longest): (usize, u64), bytes: u64) -> (usize, u64) {
    (rows + 1, longest.max(bytes))
}
