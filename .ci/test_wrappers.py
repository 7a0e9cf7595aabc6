"""The wrappers around rustc and CI steps pass failures on, and a compiler crash is retried once."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


class Wrappers(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for session in ("gcache-1/s-done", "gcache-2/s-a-working", "it-1/s-done"):
            (self.folder / session).mkdir(parents=True)

    def run_wrapper(self, *command):
        env = {**os.environ, "CARGO_CRATE_NAME": "gcache", "CI_TIMINGS": "timings"}
        done = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        return done.returncode, done.stderr

    def compile(self, script):
        return self.run_wrapper(ROOT / ".cargo/rustc", "sh", "-c", script, "-C", f"incremental={self.folder}")

    def test_a_crash_deletes_only_the_cache_of_its_crate(self):
        self.assertEqual(self.compile("[ ! -e gcache-1/s-done ] || { echo crash >&2; exit 101; }"), (0, ""))
        self.assertEqual({path.parent.name for path in self.folder.glob("*/s-*")}, {"gcache-2", "it-1"})

    def test_a_second_crash_is_reported(self):
        self.assertEqual(self.compile("echo crash >&2; exit 101"), (101, "crash\n"))

    def test_a_compile_error_keeps_the_cache(self):
        self.assertEqual(self.compile("echo error >&2; exit 1"), (1, "error\n"))
        self.assertTrue((self.folder / "gcache-1/s-done").exists())

    def test_a_failed_step_is_timed_and_fails(self):
        self.assertEqual(self.run_wrapper(ROOT / ".ci/timed", "lint", "sh", "-c", "echo why >&2; exit 3"), (3, "why\n"))
        self.assertRegex((self.folder / "timings").read_text(), r"^lint +\d+ +\d+  FAILED\n$")
