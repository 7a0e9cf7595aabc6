"""The manual check fails on a page that does not work."""

import contextlib
import io
import os
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

from manual import Failure, failing_pages, run_page, select_pages


def block(code, directive=""):
    return (f"<!-- test: {directive} -->\n" if directive else "") + f"```sh\n{code}\n```\n"


def run(text):
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()):
        Path(folder, "page.md").write_text(text)
        run_page("page.md", Path(folder), Path(folder))
        return {path.name for path in Path(folder).iterdir()}


class Manual(unittest.TestCase):
    @mock.patch.dict(os.environ, CARGO_TARGET_DIR="leaked")
    def test_blocks_share_a_shell_with_a_clean_environment(self):
        page = block("name", "file input") + block("a=$(cat input)") + block("false", "skip an example")
        self.assertIn("name-", run(page + block('touch "$a-$CARGO_TARGET_DIR"; echo ok', "expect ^ok$")))

    def test_a_broken_page_fails(self):
        good = block("echo ok", "expect ok")
        for page, reason in (
            (good + block("false\ntrue"), "exit code 1"),
            (good + block("false | cat"), "exit code 1"),
            (good + block("exit 3", "serve ready"), "exit code 3"),
            (good + block("echo other", "expect ok"), "does not match"),
            (good + block("true", "skip"), "incomplete"),
            (good + block("true", "hosts"), "incomplete"),
            (good + block("true", "expcet ok"), "unknown"),
            (good + "<!-- test: expect ok -->\n", "no block"),
            (block("true"), "no block has an expect"),
        ):
            with self.subTest(page), self.assertRaisesRegex(Failure, reason):
                run(page)

    def test_pages_run_concurrently_unless_they_generate_load(self):
        both_started, finished = threading.Barrier(2, timeout=60), []

        def run_fake(page):
            if page != "README.md":
                both_started.wait()
            finished.append(page)
            return page == "docs/reference/clients.md"

        failed = failing_pages(["README.md", "docs/reference/clients.md", "docs/follow.md"], run_fake)
        self.assertEqual(failed, ["docs/follow.md", "README.md"])
        self.assertEqual(finished[2:], ["README.md"])

    def test_the_two_stages_run_every_page_once(self):
        exclusive = select_pages(["--only-exclusive"])
        self.assertIn("README.md", exclusive)
        self.assertCountEqual(select_pages(["--only-concurrent"]) + exclusive, select_pages([]))
