"""The manual check fails on a page that does not work."""

import contextlib
import io
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from manual import Failure, run_page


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
