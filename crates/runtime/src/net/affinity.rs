//! Moves open connections between worker threads when the number of active workers changes.
//!
//! A change starts a new generation. A connection detects it at its next read, and moves to the next active worker in
//! round-robin order. Busy connections detect it first, so they spread evenly regardless of the number of idle
//! connections. The socket is registered with the new worker's runtime, and the connection's futures are respawned
//! there unchanged, so buffers, TLS state and requests in flight are unaffected. Timers stay with the runtime that
//! created them, and keep working.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use socket2::SockRef;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

use super::cores::{ConnectionGuard, Core, Cores};
use crate::delegate_writes;
use crate::security::{Peer, Stream};
use gcache_types::token_proof::Ends;

/// The generation of a connection that must choose a worker at its first read.
const UNASSIGNED: u64 = u64::MAX;

/// The set of workers that serve connections: the first `active` ones.
#[derive(Debug)]
pub struct Placement {
    workers: usize,
    active: AtomicUsize,
    generation: AtomicU64,
    counters: Counters,
}

/// Mutable counters, on a separate cache line because every read of every connection loads the generation.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Counters {
    assignments: AtomicUsize,
    moves: AtomicU64,
}

impl Placement {
    /// Starts with one active worker.
    pub(super) fn new(workers: usize) -> Self {
        Self {
            workers,
            active: AtomicUsize::new(1),
            generation: AtomicU64::new(0),
            counters: Counters::default(),
        }
    }

    /// Redistributes all connections over `active` workers, even if that number is unchanged.
    pub(crate) fn redistribute(&self, active: usize) {
        self.active
            .store(active.clamp(1, self.workers), Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Release);
    }

    pub fn active(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }

    /// The number of connection moves between workers.
    pub fn moves(&self) -> u64 {
        self.counters.moves.load(Ordering::Relaxed)
    }

    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn next_worker(&self) -> usize {
        self.counters.assignments.fetch_add(1, Ordering::Relaxed) % self.active()
    }
}

/// The worker that serves one connection. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub struct Affinity(Arc<Assignment>);

#[derive(Debug)]
struct Assignment {
    cores: Cores,
    worker: AtomicUsize,
    generation: AtomicU64,
}

impl Affinity {
    /// Chooses the worker of a new connection.
    pub fn assign(cores: &Cores) -> Self {
        let Some(placement) = cores.placement() else {
            return Self::starting_on(cores, cores.freest());
        };
        let generation = placement.generation();
        Self::new(cores, placement.next_worker(), generation)
    }

    /// Creates the affinity of a connection that is already on `core`, which may be inactive.
    pub fn starting_on(cores: &Cores, core: &Core) -> Self {
        Self::new(cores, core.number(), UNASSIGNED)
    }

    fn new(cores: &Cores, worker: usize, generation: u64) -> Self {
        Self(Arc::new(Assignment {
            cores: cores.clone(),
            worker: AtomicUsize::new(worker),
            generation: AtomicU64::new(generation),
        }))
    }

    /// The number of the connection's current worker.
    pub fn worker(&self) -> usize {
        self.0.worker.load(Ordering::Relaxed)
    }

    /// The connection's current worker.
    pub fn core(&self) -> &Core {
        self.0.cores.get(self.worker())
    }

    /// Spawns a task that runs on the connection's worker, and moves with the connection.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if self.0.cores.placement().is_some() {
            self.spawn_mobile(Box::pin(task));
        } else {
            self.core().runtime().spawn(task);
        }
    }

    fn spawn_mobile(&self, task: BoxFuture<'static, ()>) {
        let worker = self.worker();
        self.0.cores.get(worker).runtime().spawn(MobileTask {
            task: Some(task),
            affinity: self.clone(),
            worker,
        });
    }

    /// Moves the connection if a new generation has begun. Call it before each read, from a task of [`Self::spawn`]: a
    /// move drops the socket's wakers, and the task registers them again when it is polled on the new worker.
    pub(super) fn migrate_if_needed(&self, stream: &mut Stream) {
        if let Some(placement) = self.0.cores.placement() {
            let generation = placement.generation();
            if generation != self.0.generation.load(Ordering::Relaxed) {
                self.0.generation.store(generation, Ordering::Relaxed);
                self.reassign(placement, stream.socket_mut());
            }
        }
    }

    #[cold]
    fn reassign(&self, placement: &Placement, socket: &mut TcpStream) {
        let worker = placement.next_worker();
        if worker == self.worker() {
            return;
        }
        match duplicate_on(self.0.cores.get(worker), socket) {
            Ok(duplicate) => {
                *socket = duplicate;
                self.0.worker.store(worker, Ordering::Relaxed);
                placement.counters.moves.fetch_add(1, Ordering::Relaxed);
            }
            // An inactive worker still serves its remaining connections.
            Err(error) => tracing::debug!(%error, "failed to move a connection to another worker"),
        }
    }
}

/// Registers a duplicate of `socket` with the runtime of `core`. TLS owns the original, so it can only be replaced in place.
fn duplicate_on(core: &Core, socket: &TcpStream) -> io::Result<TcpStream> {
    let duplicate = SockRef::from(socket).try_clone()?;
    let runtime = core.runtime();
    let _context = runtime.enter();
    TcpStream::from_std(duplicate.into())
}

/// Runs the streams of an HTTP/2 connection.
impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Affinity {
    fn execute(&self, task: F) {
        self.spawn(task);
    }
}

/// Polls a future on one worker, and respawns it on the next when its connection has moved.
struct MobileTask {
    task: Option<BoxFuture<'static, ()>>,
    affinity: Affinity,
    worker: usize,
}

impl Future for MobileTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let task = self.task.as_mut().expect("not polled after completion");
        if task.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if self.affinity.worker() == self.worker {
            return Poll::Pending;
        }
        if let Some(task) = self.task.take() {
            self.affinity.spawn_mobile(task);
        }
        Poll::Ready(())
    }
}

/// A client connection that moves between workers with its [`Affinity`].
#[derive(Debug)]
pub struct MobileStream {
    stream: Stream,
    affinity: Affinity,
    _load_guard: ConnectionGuard,
}

impl MobileStream {
    /// Wraps a stream, which counts toward its worker's load through `load_guard`.
    pub(crate) fn new(stream: Stream, affinity: Affinity, load_guard: ConnectionGuard) -> Self {
        Self {
            stream,
            affinity,
            _load_guard: load_guard,
        }
    }

    /// The other end of the connection.
    pub fn peer(&self) -> &Peer {
        self.stream.peer()
    }

    /// `None` if the client has already reset the connection.
    pub fn ends(&mut self) -> Option<Ends> {
        Some(Ends {
            server: self.stream.socket_mut().local_addr().ok()?,
            client: self.peer().address?,
        })
    }

    /// Whether the client is on loopback, and is root or the user of this process.
    pub async fn is_own_user(&mut self) -> bool {
        match self.ends() {
            Some(ends) => crate::security::is_own_user(ends.client, ends.server).await,
            None => false,
        }
    }
}

impl AsyncRead for MobileStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.affinity.migrate_if_needed(&mut this.stream);
        Pin::new(&mut this.stream).poll_read(cx, buf)
    }
}

delegate_writes!(MobileStream);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Opens a connection to a task that responds to each byte with the last character of its thread's name.
    async fn connect(cores: &Cores) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let affinity = Affinity::assign(cores);
        let handover = affinity.core().take(listener.accept().await.unwrap().0);
        affinity.clone().spawn(async move {
            let (stream, load_guard) = handover.unwrap().arrive().unwrap();
            let mut stream = MobileStream::new(Stream::plain(stream), affinity, load_guard);
            while stream.read_u8().await.is_ok() {
                // The task moves when it next waits.
                tokio::task::yield_now().await;
                let name = std::thread::current().name().unwrap().to_owned();
                stream.write_u8(name.bytes().last().unwrap()).await.unwrap();
            }
        });
        client.unwrap()
    }

    /// Returns the number of the worker of each connection, sorted.
    async fn workers(clients: &mut [TcpStream]) -> Vec<u8> {
        let mut workers = Vec::new();
        for client in clients {
            client.write_u8(0).await.unwrap();
            workers.push(client.read_u8().await.unwrap() - b'0');
        }
        workers.sort_unstable();
        workers
    }

    #[tokio::test]
    async fn busy_connections_spread_evenly_among_idle_ones_and_return() {
        let cores = Cores::start_adaptive(4).unwrap();
        let placement = cores.placement().unwrap();
        let mut clients = Vec::new();
        for _ in 0..12 {
            clients.push(connect(&cores).await);
        }
        assert_eq!(workers(&mut clients).await, [0; 12]);
        // Each task has finished its poll once its worker runs another task.
        cores.first().runtime().spawn(async {}).await.unwrap();
        placement.redistribute(4);
        assert_eq!(workers(&mut clients[..4]).await, [0, 1, 2, 3]);
        assert_eq!(placement.moves(), 3);
        placement.redistribute(1);
        assert_eq!(workers(&mut clients).await, [0; 12]);
        assert_eq!(placement.moves(), 6);
        cores.end();
    }

    #[tokio::test]
    async fn a_fixed_number_of_workers_shares_connections_from_the_start() {
        let cores = Cores::start(2).unwrap();
        let mut clients = [connect(&cores).await, connect(&cores).await];
        assert_eq!(workers(&mut clients).await, [0, 1]);
        cores.end();
    }
}
