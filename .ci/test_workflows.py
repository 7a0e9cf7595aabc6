"""The tests run on every change, and nothing is published without them. actionlint checks only the syntax."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WORKFLOWS = ROOT / ".github/workflows"


class Workflows(unittest.TestCase):
    def test_existing_recipes_run_on_pushes_and_pull_requests(self):
        text = (WORKFLOWS / "test.yml").read_text()
        triggers = re.findall(r"^  (\w+):", re.search(r"^on:\n((?: .*\n)+)", text, re.M)[1], re.M)
        self.assertLessEqual({"push", "pull_request", "workflow_call"}, set(triggers))
        recipes = set(" ".join(re.findall(r"recipes: ([a-z0-9 -]+)$", text, re.M)).split())
        self.assertLessEqual({"test", "test-hooks", "differential"}, recipes)
        self.assertLessEqual(recipes, set(re.findall(r"^([\w-]+)[ :]", (ROOT / "justfile").read_text(), re.M)))

    def test_each_job_has_a_name_for_the_release_check(self):
        text = (WORKFLOWS / "test.yml").read_text()
        self.assertEqual(len(re.findall(r"- job: [a-z]+$", text, re.M)), text.count(" recipes: "))

    def test_every_job_that_can_write_needs_the_tests(self):
        head, _, body = (WORKFLOWS / "release.yml").read_text().partition("\njobs:\n")
        self.assertNotIn(": write", head)
        jobs = dict(re.findall(r"^  (\w+):\n((?:   .*\n|\n)*)", body, re.M))
        self.assertIn("uses: ./.github/workflows/test.yml", jobs.get("test", ""))
        writers = [text for text in jobs.values() if ": write" in text]
        self.assertTrue(writers)
        for text in writers:
            self.assertRegex(text, r"needs: \[.*\btest\b")
            # These would run the job after a failure.
            self.assertNotRegex(text, r"always\(|cancelled\(|failure\(")
