"""`tests/run` refuses a `tests/quick.txt` that selects no test, or one that a newcomer cannot run."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# Lists the same test for every filter, so it also counts as one that needs a proxy.
CARGO = """#!/bin/sh
case $1 in
metadata) echo '{"packages": [{"name": "gcache", "targets": []}]}' ;;
*) echo gcache::it http::proxies::varnish ;;
esac
"""


class QuickList(unittest.TestCase):
    def test_a_bad_entry_is_an_error(self):
        tests = Path(self.enterContext(tempfile.TemporaryDirectory()), "tests")
        tests.mkdir()
        shutil.copy(ROOT / "tests/run", tests)
        for name, script in (("cargo", CARGO), ("rustc", "#!/bin/sh\n")):
            (tests / name).write_text(script)
            (tests / name).chmod(0o755)
        env = {**os.environ, "PATH": f"{tests}:{os.environ['PATH']}"}
        for prefix, reason in (("http::renamed", "starts with http::renamed"), ("http::", "needs a proxy")):
            (tests / "quick.txt").write_text(f"{prefix}\n")
            done = subprocess.run([tests / "run"], env=env, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 1, done.stderr)
            self.assertIn(reason, done.stderr)
