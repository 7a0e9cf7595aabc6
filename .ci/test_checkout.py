"""CI's persistent clone has the content of the repository, and nothing from earlier runs."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parent / "checkout"


class Checkout(unittest.TestCase):
    def setUp(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.source, self.clone = directory / "source", directory / "clone"
        self.source.mkdir()
        self.git("init")
        self.commit({".gitignore": "ignored", "same": "1", "changed": "1", "removed": "1"})

    def git(self, *arguments):
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *settings, *arguments], cwd=self.source, check=True, capture_output=True)

    def commit(self, files):
        for name, text in files.items():
            (self.source / name).write_text(text)
        self.git("add", "--all")
        self.git("commit", "--message", "test")

    def checkout(self):
        subprocess.run([CHECKOUT, self.clone], cwd=self.source, check=True)
        return {path.name: path.read_text() for path in self.clone.iterdir() if not path.name.startswith(".git")}

    def test_only_changed_files_are_rewritten(self):
        self.checkout()
        before = (self.clone / "same").stat().st_mtime_ns
        os.utime(self.source / "same", (0, 0))
        (self.source / "removed").unlink()
        self.commit({"changed": "2"})
        self.assertEqual(self.checkout(), {"same": "1", "changed": "2"})
        self.assertEqual((self.clone / "same").stat().st_mtime_ns, before)

    def test_uncommitted_changes_and_leftovers_last_for_one_run(self):
        committed = self.checkout()
        (self.source / "removed").unlink()
        for name in ("changed", "staged", "untracked", "ignored"):
            (self.source / name).write_text("2")
        self.git("add", "staged")
        self.assertEqual(self.checkout(), {"same": "1", "changed": "2", "staged": "2", "untracked": "2"})

        for name in ("same", "ignored"):
            (self.clone / name).write_text("written by a run")
        self.git("stash", "--all")
        self.assertEqual(self.checkout(), committed)

    def test_cleaning_does_not_follow_the_link_to_the_build_cache(self):
        self.checkout()
        (self.clone / "ignored").symlink_to(self.source)
        self.assertNotIn("ignored", self.checkout())
        self.assertTrue((self.source / "same").exists())
