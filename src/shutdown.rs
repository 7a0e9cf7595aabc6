//! From a signal to a token that every task watches, and from the token to an empty house.
//!
//! A task that the process cannot do without is *critical*: it is [supervised](Shutdown::supervise), and if it ends
//! before it was asked to, by a return or a panic, the process stops with the reason.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;

use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;

/// Asks tasks to stop and waits for them. Clones are the same shutdown.
#[derive(Clone, Debug)]
pub struct Shutdown {
    token: CancellationToken,
    tasks: TaskTracker,
    process: Arc<Process>,
    /// Where its tasks run. None: where they are spawned.
    runtime: Option<Handle>,
}

/// What all shutdowns of one process share.
#[derive(Debug, Default)]
struct Process {
    token: CancellationToken,
    failure: OnceLock<Failed>,
    #[cfg(test)]
    drill: parking_lot::Mutex<drill::Drill>,
}

/// Why the process stops by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The critical task.
    pub task: &'static str,
    /// How it ended.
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
    /// One that nothing has asked for yet: that of a whole process.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// One that this one also stops, but that is waited for alone: its maker finishes it.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            token: self.token.child_token(),
            tasks: TaskTracker::new(),
            ..self.clone()
        }
    }

    /// One that this one does not stop: its maker finishes it later. Its critical tasks are of the same process.
    #[must_use]
    pub fn apart(&self) -> Self {
        Self {
            token: CancellationToken::new(),
            tasks: TaskTracker::new(),
            ..self.clone()
        }
    }

    /// One that this one also stops, and that can be stopped alone; its tasks are waited for here.
    #[must_use]
    pub fn branch(&self) -> Self {
        Self {
            token: self.token.child_token(),
            ..self.clone()
        }
    }

    /// The same, whose tasks run on `runtime`, whoever spawns them. So does what is derived from it.
    #[must_use]
    pub fn on(&self, runtime: &Handle) -> Self {
        Self {
            runtime: Some(runtime.clone()),
            ..self.clone()
        }
    }

    /// Asks every task to stop. Idempotent.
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

    /// Spawns a task that [`Shutdown::finish`] waits for. The process goes on without it, if it must.
    pub fn spawn<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        match &self.runtime {
            Some(runtime) => self.tasks.spawn_on(task, runtime),
            None => self.tasks.spawn(task),
        }
    }

    /// Makes [`Shutdown::finish`] wait for a task that the caller spawns.
    pub(crate) fn track<F: Future>(&self, task: F) -> TrackedFuture<F> {
        self.tasks.track_future(task)
    }

    /// Spawns a [critical](Self::supervise) task that [`Shutdown::finish`] waits for.
    pub fn spawn_critical<F>(&self, name: &'static str, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(self.supervise(name, task));
    }

    /// The critical `task`, called `name` in words: if it ends by itself before this shutdown has begun, or ends by
    /// a panic, the whole process stops, and [`Shutdown::failure`] says why.
    pub fn supervise<F>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + Send + 'static
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (token, process) = (self.token.clone(), Arc::clone(&self.process));
        async move {
            #[cfg(test)]
            let task = drill::Drill::apply(&process.drill, name, task);
            let reason = match AssertUnwindSafe(task).catch_unwind().await {
                Ok(()) if token.is_cancelled() => return,
                Ok(()) => "exited unexpectedly".to_owned(),
                Err(panic) => format!("panicked: {}", text(&*panic)),
            };
            process.fail(Failed { task: name, reason });
        }
    }

    /// Why the process stops by itself, if it does so because of a critical task: the first such reason.
    #[must_use]
    pub fn failure(&self) -> Option<Failed> {
        self.process.failure.get().cloned()
    }

    /// Begins if need be, then waits up to `grace` for the tasks. True if all ended in time.
    pub async fn finish(&self, grace: Duration) -> bool {
        self.begin();
        self.tasks.close();
        tokio::time::timeout(grace, self.tasks.wait()).await.is_ok()
    }
}

impl Process {
    fn fail(&self, failed: Failed) {
        tracing::error!(
            task = failed.task,
            reason = failed.reason,
            "critical task ended"
        );
        // The first one counts: others may have ended because of it.
        let _later = self.failure.set(failed);
        self.token.cancel();
    }
}

/// What a panic says.
fn text(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    let text = owned.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no panic message")
}

/// Signals that come so soon after the first one are the same request: some supervisors send two at once.
pub const REPEAT_MAX: Duration = Duration::from_secs(1);

/// The signals that ask a process to stop, caught from the moment this is made.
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
    /// If the process may not install signal handlers.
    pub fn catch() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: None,
            first: None,
        })
    }

    /// The same, and SIGHUP, unless whoever has started this process has it ignored, as `nohup` does: for what must be
    /// undone when a terminal is closed.
    ///
    /// # Errors
    /// As those of [`catch`](Self::catch).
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

    /// The former name of [`next`](Self::next).
    #[deprecated(note = "use `next`")]
    pub async fn first(&mut self) -> &'static str {
        self.next().await
    }

    /// Resolves with the name of the next signal, also if it came before the call. Those that repeat the first one,
    /// within [`REPEAT_MAX`], do not count.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.terminate.recv() => "SIGTERM",
                _ = heard(self.hangup.as_mut()) => "SIGHUP",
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

/// Waits for a signal; for ever if it is not caught.
async fn heard(signal: Option<&mut Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
pub(crate) mod drill;
