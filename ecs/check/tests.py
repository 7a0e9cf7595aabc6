"""Tests of the verdict of `just ecs-week`."""

import json
import pathlib
import unittest

from .verdict import problems

GOOD = {"name": "deploy", "requests": 1000, "failed": 0, "verified_keys": 10, "different": 0}


class Verdict(unittest.TestCase):
    def test_the_published_results_pass(self):
        results = json.loads((pathlib.Path(__file__).parents[2] / "bench/results/ecs/week.json").read_text())
        self.assertEqual([problem for result in [GOOD, *results] for problem in problems(result)], [])

    def test_wrong_values_failed_requests_and_empty_runs_fail(self):
        for change in (
            {"different": 1},
            {"name": "recover", "different": 1},
            {"failed": 1},
            {"failed of them": 1},
            {"verified_keys": 0},
            {"requests": 0},
        ):
            with self.subTest(change):
                self.assertEqual(len(list(problems(GOOD | change))), 1)
