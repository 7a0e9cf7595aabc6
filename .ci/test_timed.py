"""The wrapper around CI steps passes a failure on."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


class Timed(unittest.TestCase):
    def test_a_failed_step_is_timed_and_fails(self):
        timings = Path(self.enterContext(tempfile.TemporaryDirectory()), "timings")
        command = [ROOT / ".ci/timed", "lint", "sh", "-c", "echo why >&2; exit 3"]
        env = {**os.environ, "CI_TIMINGS": str(timings)}
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        self.assertEqual((done.returncode, done.stderr), (3, "why\n"))
        self.assertRegex(timings.read_text(), r"^lint +\d+ +\d+  FAILED\n$")
