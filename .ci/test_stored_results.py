"""Stored benchmark results are one line of JSON each, and name no local path."""

import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "bench"))

from store_experiment import store  # noqa: E402


class StoredResults(unittest.TestCase):
    def test_committed_results_are_normalized(self):
        for name in subprocess.check_output(["git", "ls-files", "bench/results"], cwd=ROOT, text=True).splitlines():
            text = (ROOT / name).read_text()
            self.assertFalse("/tmp/" in text, f"{name} has a local path")
            if name.endswith(".json"):
                self.assertEqual(text.count("\n"), 1, f"{name} must be one line")

    def test_storing_removes_local_paths_and_keeps_numbers(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        command = json.dumps("/my bin/gcache-2 loadgen --ca /tmp/a/ca.pem --out /my runs/zone --note 3 zones")
        neutral = '"gcache loadgen --ca ca.pem --note 3 zones"'
        (folder / "report.json").write_text(f'{{\n  "experiment": "zone",\n  "command": {command},\n  "p": 1e-7\n}}\n')
        (folder / "report.md").write_text(command)
        (folder / "summary.svg").touch()
        store(folder, folder)
        stored = (folder / "zone.json").read_text()
        self.assertEqual(stored, f'{{"experiment": "zone","command": {neutral},"p": 1e-7}}\n')
        self.assertEqual((folder / "zone.md").read_text(), neutral)
