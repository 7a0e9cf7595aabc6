//! The writers' connection to PostgreSQL.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::testkit::wait::pause;

/// How often a statement is tried while the server is away, and after which pauses.
const TRIES_MAX: u32 = 100;
const TRY_EVERY: Duration = Duration::from_millis(100);

/// A `psql` that is kept open: a statement costs no start of a process.
pub(super) struct Session {
    url: String,
    psql: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Session {
    pub(super) fn open(url: &str) -> Self {
        let mut psql = Command::new("psql")
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", url])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("psql is installed with PostgreSQL");
        let stdin = psql.stdin.take().expect("it is piped");
        let stdout = BufReader::new(psql.stdout.take().expect("it is piped"));
        Self {
            url: url.to_owned(),
            psql,
            stdin,
            stdout,
        }
    }

    /// Carries out a statement that gives one line, and that may be carried out twice: where the server is away, until
    /// it is back.
    pub(super) fn ask(&mut self, statement: &str) {
        for _ in 0..TRIES_MAX {
            let mut line = String::new();
            let is_asked = writeln!(self.stdin, "{statement}").is_ok();
            let bytes = self.stdout.read_line(&mut line);
            if is_asked && bytes.is_ok_and(|bytes| bytes > 0) {
                return;
            }
            pause(TRY_EVERY);
            *self = Self::open(&self.url);
        }
        panic!("psql: {statement}");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ended = self.psql.kill();
        let _reaped = self.psql.wait();
    }
}
