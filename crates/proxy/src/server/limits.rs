//! Divides the process's file descriptors among its connections, so that none fails for lack of one. Pure.

/// Far above any server's `max_connections`.
const MAX_SESSIONS: usize = 16_384;

const MAX_SURPLUS: usize = 256;

/// For the admin port's connections, and for files that are open only briefly.
const MAX_OTHER_FILES: usize = 80;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The clients that may have a connection to the server.
    pub(super) sessions: usize,
    /// Further connections, which can only cancel a statement or get an error.
    pub(super) surplus: usize,
    /// The connections to gcache of each thread.
    pub(super) lookups: usize,
}

impl Limits {
    /// Takes the number of descriptors that can still be opened. A session and a cancel request each need two.
    pub(super) fn new(free_files: usize, threads: usize) -> Self {
        let surplus = (free_files / 32).clamp(2, MAX_SURPLUS);
        let lookups = (free_files / 8 / threads).max(2);
        let reserved = 2 * surplus + threads * lookups + MAX_OTHER_FILES.min(free_files / 8);
        Self {
            sessions: (free_files.saturating_sub(reserved) / 2).clamp(1, MAX_SESSIONS),
            surplus,
            lookups,
        }
    }

    /// Whether a higher file limit would allow more sessions.
    pub(super) fn lacks_files(self) -> bool {
        self.sessions < MAX_SESSIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_connections_fit_into_the_file_limit() {
        for (files, threads) in (20..2_000).flat_map(|it| [(it, 2), (it, 5)]) {
            let limits = Limits::new(files, threads);
            let used = 2 * (limits.sessions + limits.surplus) + threads * limits.lookups;
            assert!(used < files && limits.lacks_files(), "{files}: {limits:?}");
        }
        for files in [65_000, usize::MAX] {
            assert!(!Limits::new(files, 5).lacks_files());
        }
    }
}
