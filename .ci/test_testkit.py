"""The Python harness reports failures with their cause."""

import sys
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
