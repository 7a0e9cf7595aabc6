//! Graceful shutdown: signal handling, cancellation tokens and task tracking.
//!
//! A task that the process requires is *critical*, and is [supervised](Shutdown::supervise). If it panics, or returns
//! before shutdown, the process stops and reports the reason.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;

use crate::task::boxed;

/// A handle that cancels tasks and waits for them. Clones share the token and the task tracker.
#[derive(Clone, Debug)]
pub struct Shutdown {
    token: CancellationToken,
    tasks: TaskTracker,
    process: Arc<Process>,
    /// The runtime for spawned tasks; `None` uses the caller's.
    runtime: Option<Handle>,
}

/// The state shared by all shutdown handles of a process.
#[derive(Debug, Default)]
struct Process {
    token: CancellationToken,
    failure: OnceLock<Failed>,
    reloads: watch::Sender<()>,
    #[cfg(any(test, feature = "testing"))]
    injector: parking_lot::Mutex<fault_injection::FaultInjector>,
}

/// The failure of a critical task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The task's name.
    pub task: &'static str,
    /// How the task exited.
    pub reason: String,
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "critical task {:?} {}", self.task, self.reason)
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        let process = Arc::new(Process::default());
        Self {
            token: process.token.clone(),
            tasks: TaskTracker::new(),
            process,
            runtime: None,
        }
    }
}

impl Shutdown {
    /// Creates the root handle of a process.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a handle that is cancelled with this one but tracks its own tasks. The caller must finish it.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            token: self.token.child_token(),
            tasks: TaskTracker::new(),
            ..self.clone()
        }
    }

    /// Creates a handle with its own token and tasks, which the caller must finish. A failure of its critical tasks
    /// still stops the process.
    #[must_use]
    pub fn apart(&self) -> Self {
        Self {
            token: CancellationToken::new(),
            tasks: TaskTracker::new(),
            ..self.clone()
        }
    }

    /// Creates a handle that is cancelled with this one or on its own. This handle still waits for its tasks.
    #[must_use]
    pub fn branch(&self) -> Self {
        Self {
            token: self.token.child_token(),
            ..self.clone()
        }
    }

    /// Returns a clone that spawns tasks on `runtime`. Derived handles inherit the runtime.
    #[must_use]
    pub fn on(&self, runtime: &Handle) -> Self {
        Self {
            runtime: Some(runtime.clone()),
            ..self.clone()
        }
    }

    /// Signals all tasks to stop. Idempotent.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Whether [`Shutdown::begin`] was called, here or on a parent.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Resolves once shutdown has begun. Cancel-safe.
    pub async fn begun(&self) {
        self.token.cancelled().await;
    }

    /// Spawns a non-critical task that [`Shutdown::finish`] waits for.
    pub fn spawn<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.spawn_unboxed(boxed(task))
    }

    /// Like [`Self::spawn`], for the request path. It saves an allocation, but compiles to more code.
    pub fn spawn_unboxed<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        match &self.runtime {
            Some(runtime) => self.tasks.spawn_on(task, runtime),
            None => self.tasks.spawn(task),
        }
    }

    /// Makes [`Shutdown::finish`] wait for a task that the caller spawns.
    pub fn track<F: Future>(&self, task: F) -> TrackedFuture<F> {
        self.tasks.track_future(task)
    }

    /// Spawns a [critical](Self::supervise) task that [`Shutdown::finish`] waits for.
    pub fn spawn_critical<F>(&self, name: &'static str, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(self.supervise_boxed(name, boxed(task)));
    }

    /// Like [`Self::spawn_critical`], for a task that never returns: it is dropped when shutdown begins.
    pub fn spawn_critical_loop<F>(&self, name: &'static str, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (task, stop) = (boxed(task), self.clone());
        self.spawn_critical(name, async move {
            tokio::select! {
                () = task => {}
                () = stop.begun() => {}
            }
        });
    }

    /// Wraps a critical task. If it panics, or returns before this shutdown has begun, the whole process stops and
    /// [`Shutdown::failure`] returns the reason.
    pub fn supervise<F>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + Send + 'static
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.supervise_boxed(name, boxed(task))
    }

    fn supervise_boxed(
        &self,
        name: &'static str,
        task: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (token, process) = (self.token.clone(), Arc::clone(&self.process));
        async move {
            #[cfg(any(test, feature = "testing"))]
            let task = fault_injection::FaultInjector::apply(&process.injector, name, task);
            let reason = match AssertUnwindSafe(task).catch_unwind().await {
                Ok(()) if token.is_cancelled() => return,
                Ok(()) => "exited unexpectedly".to_owned(),
                Err(panic) => format!("panicked: {}", panic_message(&*panic)),
            };
            process.fail(Failed { task: name, reason });
        }
    }

    /// Makes every task of the process reread its files now.
    pub fn request_reload(&self) {
        self.process.reloads.send_replace(());
    }

    /// Subscribes to later calls of [`Self::request_reload`].
    pub fn reloads(&self) -> Reloads {
        Reloads(self.process.reloads.subscribe())
    }

    /// The first failure of a critical task, if any.
    #[must_use]
    pub fn failure(&self) -> Option<Failed> {
        self.process.failure.get().cloned()
    }

    /// Begins shutdown and waits up to `grace` for the tasks. Returns `true` if all exited in time.
    pub async fn finish(&self, grace: Duration) -> bool {
        self.begin();
        self.tasks.close();
        tokio::time::timeout(grace, self.tasks.wait()).await.is_ok()
    }
}

impl Process {
    fn fail(&self, failure: Failed) {
        tracing::error!(
            task = failure.task,
            reason = failure.reason,
            "critical task ended"
        );
        // Keep the first failure, which may have caused the others.
        let _already_set = self.failure.set(failure);
        self.token.cancel();
    }
}

/// The reload requests of a process. Requests that arrive while nobody waits are merged into one.
#[derive(Clone, Debug)]
pub struct Reloads(watch::Receiver<()>);

impl Reloads {
    /// Waits for a request. Cancel-safe.
    pub async fn requested(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits for a request, but no longer than `interval`. Cancel-safe.
    pub async fn tick(&mut self, interval: Duration) {
        let _elapsed = tokio::time::timeout(interval, self.requested()).await;
    }
}

/// Extracts a panic's message.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    let text = owned.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no panic message")
}

/// Signals within this time of the first are duplicates. Some supervisors send two at once.
pub(crate) const REPEAT_MAX: Duration = Duration::from_secs(1);

/// Handlers for the termination signals, installed on construction.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    first: Option<Instant>,
}

impl Signals {
    /// Catches SIGINT and SIGTERM from now on.
    ///
    /// # Errors
    /// The signal handlers cannot be installed.
    pub fn catch() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: None,
            first: None,
        })
    }

    /// Also catches SIGHUP, unless it is already ignored, as under `nohup`. For commands that must clean up when their
    /// terminal closes.
    ///
    /// # Errors
    /// See [`catch`](Self::catch).
    pub fn with_hangup() -> std::io::Result<Self> {
        /// The bit of SIGHUP, which is signal 1.
        const HANGUP: u64 = 1;
        let status = procfs::process::Process::myself().and_then(|process| process.status());
        let is_ignored = status.is_ok_and(|status| status.sigign & HANGUP != 0);
        let mut signals = Self::catch()?;
        if !is_ignored {
            signals.hangup = Some(signal(SignalKind::hangup())?);
        }
        Ok(signals)
    }

    /// Returns the name of the next signal, including one received before the call. Duplicates within `REPEAT_MAX` of
    /// the first signal are ignored.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.terminate.recv() => "SIGTERM",
                _ = recv_optional(self.hangup.as_mut()) => "SIGHUP",
            };
            match self.first {
                Some(first) if first.elapsed() <= REPEAT_MAX => {}
                Some(_) => return name,
                None => {
                    self.first = Some(Instant::now());
                    return name;
                }
            }
        }
    }
}

/// Waits for a signal. Never completes if `signal` is `None`.
async fn recv_optional(signal: Option<&mut Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod fault_injection;
