"""The Python harness reports failures with their cause, and leaves nothing behind."""

import signal
import sys
import time
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from testkit import Failure, Postgres, Supervisor, run, until


class Harness(unittest.TestCase):
    def test_a_failed_start_shows_the_log(self):
        with Supervisor() as supervisor, self.assertRaisesRegex(Failure, "status 2:\n.*unknown argument '--typo'"):
            Postgres(supervisor, "--typo").start()

    def test_a_timeout_shows_the_last_error(self):
        with self.assertRaisesRegex(Failure, "waiting until it passes: .*status 1"):
            until("it passes", lambda: run("false"), timeout_seconds=0)

    def test_sigterm_ends_the_servers_and_removes_their_files(self):
        with self.assertRaises(KeyboardInterrupt), Supervisor() as supervisor:
            server = supervisor.start("server", "sleep", "60")
            signal.raise_signal(signal.SIGTERM)
        self.assertEqual(server.returncode, -signal.SIGKILL)
        self.assertFalse(supervisor.directory.exists())

    def test_repeated_signals_do_not_end_the_script_before_its_server(self):
        for _ in range(5):
            with Supervisor() as supervisor:
                postgres = Postgres(supervisor).start()
                script, deadline = supervisor.servers["postgres"], time.monotonic() + 60
                while script.poll() is None and time.monotonic() < deadline:
                    script.terminate()
                self.assertFalse((postgres.directory / "data/postmaster.pid").exists())
