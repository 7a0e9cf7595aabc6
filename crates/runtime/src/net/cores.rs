//! Thread-per-core workers that serve connections.
//!
//! Each worker has its own runtime, so a request stays on one thread. In a shared runtime, the wakeups for work
//! stealing reduce throughput (docs/internals/architecture.md). The main runtime runs all other tasks, accepts
//! connections, and hands each to the least loaded core. A pipeline has extra weight, because it multiplexes thousands
//! of clients. Adaptive cores instead keep connections on as few threads as the load needs. This file and `affinity`,
//! which moves them, import each other because the cores own the placement that all connections share.
//!
//! `SO_REUSEPORT` would save one handover per connection, but it assigns by hash: four pipelines would land on four
//! different cores only one time in ten. Each core would also need its own backlog, connection limit, shutdown and
//! handling of port conflicts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

use super::affinity::Placement;
use crate::shutdown::Shutdown;

/// The start of a worker thread's name.
pub(crate) const THREAD_PREFIX: &str = "core-";

/// The weight of a pipeline when a core is chosen, in ordinary connections.
const PIPELINE_WEIGHT: usize = 64;

/// A core may exceed the least loaded core's pipeline count by one, plus that count divided by this number.
const IMBALANCE_DIVISOR: usize = 4;

/// A process's workers, at least one. Clones share the threads.
#[derive(Clone, Debug)]
pub struct Cores {
    cores: Arc<[Core]>,
    stop: CancellationToken,
    /// `None` if all cores are always active.
    placement: Option<Arc<Placement>>,
}

/// A handle to one worker. The default has no dedicated thread, and uses the caller's runtime.
#[derive(Clone, Debug, Default)]
pub struct Core(Arc<CoreState>);

#[derive(Debug)]
struct CoreState {
    number: usize,
    runtime: Option<Handle>,
    /// The load of every core, by number.
    loads: Arc<[Load]>,
}

#[derive(Debug, Default)]
struct Load {
    pipelines: AtomicUsize,
    connections: AtomicUsize,
}

impl Load {
    fn pipelines(&self) -> usize {
        self.pipelines.load(Ordering::Relaxed)
    }
}

impl Default for CoreState {
    fn default() -> Self {
        Self {
            number: 0,
            runtime: None,
            loads: Arc::new([Load::default()]),
        }
    }
}

impl Default for Cores {
    /// A single core that uses the caller's runtime.
    fn default() -> Self {
        Self {
            cores: Arc::new([Core::default()]),
            stop: CancellationToken::new(),
            placement: None,
        }
    }
}

impl Cores {
    /// Starts `count` worker threads, at least one.
    ///
    /// # Errors
    /// A thread or its runtime could not be created.
    pub fn start(count: usize) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let loads: Arc<[Load]> = (0..count.max(1)).map(|_| Load::default()).collect();
        let cores = (0..loads.len()).map(|number| Core::start(number, Arc::clone(&loads), &stop));
        Ok(Self {
            cores: cores.collect::<io::Result<_>>()?,
            stop,
            placement: None,
        })
    }

    /// As [`Self::start`], but only the first thread serves connections until the `Placement` activates more.
    pub fn start_adaptive(count: usize) -> io::Result<Self> {
        Ok(Self {
            placement: (count > 1).then(|| Arc::new(Placement::new(count))),
            ..Self::start(count)?
        })
    }

    /// The set of active workers; `None` if all are always active.
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_deref()
    }

    /// The number of worker threads, including inactive ones.
    pub fn count(&self) -> usize {
        self.cores.len()
    }

    /// The open connections of all cores.
    pub fn connections(&self) -> usize {
        let loads = self.iter().map(Core::load);
        loads
            .map(|load| load.connections.load(Ordering::Relaxed))
            .sum()
    }

    pub(super) fn get(&self, number: usize) -> &Core {
        &self.cores[number]
    }

    /// Stops the threads, and cancels their remaining tasks.
    pub fn end(&self) {
        self.stop.cancel();
    }

    /// Iterates over the cores in order.
    pub fn iter(&self) -> impl Iterator<Item = &Core> {
        self.cores.iter()
    }

    /// Returns core 0.
    #[must_use]
    pub fn first(&self) -> &Core {
        &self.cores[0]
    }

    /// Returns a handle to `shutdown` for each runtime: those of the cores, and the main one.
    #[must_use]
    pub fn everywhere(&self, shutdown: &Shutdown) -> Arc<[Shutdown]> {
        let has_threads = self.first().0.runtime.is_some();
        let main = has_threads.then(|| shutdown.clone());
        let cores = self.iter().map(|core| core.of(shutdown));
        cores.chain(main).collect()
    }

    /// Returns the least loaded core.
    #[must_use]
    pub fn freest(&self) -> &Core {
        let least_loaded = self.iter().min_by_key(|core| {
            let load = core.load();
            PIPELINE_WEIGHT * load.pipelines() + load.connections.load(Ordering::Relaxed)
        });
        least_loaded.expect("there is at least one core")
    }
}

impl Core {
    fn start(number: usize, loads: Arc<[Load]>, stop: &CancellationToken) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let core = CoreState {
            number,
            runtime: Some(runtime.handle().clone()),
            loads,
        };
        let stop = stop.clone();
        let thread = std::thread::Builder::new().name(format!("{THREAD_PREFIX}{number}"));
        thread.spawn(move || {
            runtime.block_on(stop.cancelled());
            runtime.shutdown_background();
        })?;
        Ok(Self(Arc::new(core)))
    }

    /// The core's zero-based index.
    #[must_use]
    pub fn number(&self) -> usize {
        self.0.number
    }

    /// Returns the core's runtime. Must be called within a Tokio runtime.
    #[must_use]
    pub fn runtime(&self) -> Handle {
        self.0.runtime.clone().unwrap_or_else(Handle::current)
    }

    /// Returns a handle to `shutdown` that spawns tasks on this core.
    #[must_use]
    pub fn of(&self, shutdown: &Shutdown) -> Shutdown {
        match &self.0.runtime {
            Some(runtime) => shutdown.on(runtime),
            None => shutdown.clone(),
        }
    }

    /// The total time that the worker has had work to do. Unlike CPU time, it includes run queue delay.
    pub fn busy_time(&self) -> Duration {
        self.runtime().metrics().worker_total_busy_duration(0)
    }

    fn load(&self) -> &Load {
        &self.0.loads[self.0.number]
    }

    /// Counts a pipeline in this core's load until the returned guard is dropped.
    #[must_use]
    pub fn pipeline(&self) -> PipelineGuard {
        self.load().pipelines.fetch_add(1, Ordering::Relaxed);
        PipelineGuard(self.clone())
    }

    /// Whether this core has so many more pipelines than another that one should move. Imbalance can arise because a
    /// connection is assigned before it is known to carry a pipeline.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        let min_pipelines = self.0.loads.iter().map(Load::pipelines).min();
        let min_pipelines = min_pipelines.unwrap_or_default();
        self.load().pipelines() > min_pipelines + 1 + min_pipelines / IMBALANCE_DIVISOR
    }

    /// Starts handing an accepted connection over to this core, and counts it in the core's load.
    ///
    /// # Errors
    /// The socket cannot be deregistered from its current runtime.
    pub fn take(&self, stream: TcpStream) -> io::Result<Handoff> {
        self.load().connections.fetch_add(1, Ordering::Relaxed);
        let load_guard = ConnectionGuard(self.clone());
        let stream = match self.0.runtime {
            Some(_) => Io::Passed(stream.into_std()?),
            None => Io::SameRuntime(stream),
        };
        Ok(Handoff { stream, load_guard })
    }
}

/// A connection being handed over to the core that will serve it.
#[derive(Debug)]
pub struct Handoff {
    stream: Io,
    load_guard: ConnectionGuard,
}

#[derive(Debug)]
enum Io {
    SameRuntime(TcpStream),
    Passed(std::net::TcpStream),
}

/// Counts a connection in its core's load until dropped.
#[derive(Debug)]
pub struct ConnectionGuard(Core);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.load().connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a pipeline in its core's load until dropped.
#[derive(Debug)]
pub struct PipelineGuard(Core);

impl Drop for PipelineGuard {
    fn drop(&mut self) {
        self.0.load().pipelines.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Handoff {
    /// Completes the handover. Must be called on the target core. Keep the returned guard as long as the connection.
    ///
    /// # Errors
    /// The socket cannot be registered with the core's runtime.
    pub fn arrive(self) -> io::Result<(TcpStream, ConnectionGuard)> {
        let stream = match self.stream {
            Io::SameRuntime(stream) => stream,
            Io::Passed(stream) => TcpStream::from_std(stream)?,
        };
        Ok((stream, self.load_guard))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_connection_is_served_by_the_core_that_has_the_fewest() {
        let (cores, shutdown) = (Cores::start(2).unwrap(), Shutdown::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut open = Vec::new();
        for expected in ["core-0", "core-1", "core-0", "core-1"] {
            let mut client = TcpStream::connect(address).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let core = cores.freest();
            let handover = core.take(stream).unwrap();
            let serving = core.of(&shutdown).spawn(async move {
                let (mut stream, load_guard) = handover.arrive().unwrap();
                let name = std::thread::current().name().unwrap().to_owned();
                stream.write_all(name.as_bytes()).await.unwrap();
                load_guard
            });
            let mut name = String::new();
            client.read_to_string(&mut name).await.unwrap();
            assert_eq!(name, expected);
            open.push(serving.await.unwrap());
        }
        // A core whose connection has closed gets the next one.
        drop(open.swap_remove(1));
        assert_eq!(cores.freest().number(), 1);
        cores.end();
    }

    #[test]
    fn a_core_is_overloaded_with_two_more_pipelines_than_another_unless_all_have_many() {
        let cores = Cores::start(2).unwrap();
        let (first, second) = (cores.first(), cores.iter().last().unwrap());
        let mut pipelines = vec![first.pipeline()];
        assert!(!first.is_crowded(), "a move would not help");
        pipelines.push(first.pipeline());
        assert!(first.is_crowded() && !second.is_crowded());
        assert_eq!(cores.freest().number(), second.number());
        pipelines.extend((0..8).map(|_| second.pipeline()));
        pipelines.extend((0..8).map(|_| first.pipeline()));
        assert!(!first.is_crowded(), "10 versus 8 is within tolerance");
        drop(pipelines);
        assert_eq!(cores.freest().number(), 0);
        assert!(!Core::default().is_crowded());
        cores.end();
    }

    #[tokio::test]
    async fn without_threads_a_connection_stays_where_it_was_accepted() {
        let (cores, shutdown) = (Cores::default(), Shutdown::new());
        let current_thread = std::thread::current().id();
        let core_shutdown = cores.first().of(&shutdown);
        let task = core_shutdown.spawn(async { std::thread::current().id() });
        assert_eq!(task.await.unwrap(), current_thread);
    }
}
