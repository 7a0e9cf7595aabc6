//! Fault injection for tests: makes a named critical task panic or return at startup.

use std::collections::BTreeSet;
use std::future::Future;

use parking_lot::Mutex;

use super::Shutdown;

/// How the targeted task exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitMode {
    /// It ends without a panic.
    Return,
    /// It unwinds with a panic.
    Panic,
}

/// The injected fault of one process, and the critical tasks started so far.
#[derive(Debug, Default)]
pub(crate) struct FaultInjector {
    injected_exit: Option<(&'static str, ExitMode)>,
    started_tasks: BTreeSet<&'static str>,
}

impl FaultInjector {
    /// Runs `task`, or the injected fault if `name` is its target.
    pub(super) async fn apply(
        injector: &Mutex<Self>,
        name: &'static str,
        task: impl Future<Output = ()>,
    ) {
        let injected_exit = {
            let mut injector = injector.lock();
            injector.started_tasks.insert(name);
            injector.injected_exit
        };
        match injected_exit {
            Some((target, ExitMode::Return)) if target == name => {}
            Some((target, ExitMode::Panic)) if target == name => panic!("injected fault"),
            _ => task.await,
        }
    }
}

impl Shutdown {
    /// Creates a root handle whose critical task with this name exits at startup.
    pub fn with_injected_exit(injected_exit: Option<(&'static str, ExitMode)>) -> Self {
        let shutdown = Self::new();
        shutdown.process.injector.lock().injected_exit = injected_exit;
        shutdown
    }

    /// The names of the critical tasks that have started.
    pub fn critical_tasks(&self) -> BTreeSet<&'static str> {
        self.process.injector.lock().started_tasks.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::shutdown::Failed;

    #[tokio::test]
    async fn a_critical_task_that_exits_early_stops_the_process_with_the_reason() {
        for (mode, reason) in [
            (ExitMode::Return, "exited unexpectedly"),
            (ExitMode::Panic, "panicked: injected fault"),
        ] {
            let process = Shutdown::with_injected_exit(Some(("clock", mode)));
            let detached = process.apart().child();
            detached.spawn_critical("clock", std::future::pending());
            process.begun().await;
            let reason = reason.to_owned();
            assert_eq!(
                process.failure(),
                Some(Failed {
                    task: "clock",
                    reason
                })
            );
            assert!(!detached.has_begun(), "a detached handle is not cancelled");
            assert!(detached.finish(Duration::from_secs(5)).await);
        }
    }

    #[tokio::test]
    async fn a_critical_task_may_exit_during_shutdown() {
        let process = Shutdown::new();
        let child = process.child();
        let stop = child.clone();
        child.spawn_critical("clock", async move { stop.begun().await });
        assert!(child.finish(Duration::from_secs(5)).await);
        assert_eq!(process.failure(), None);
        assert!(!process.has_begun());
    }
}
