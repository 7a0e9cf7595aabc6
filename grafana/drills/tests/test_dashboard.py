import json
import math
import tempfile
import unittest
from pathlib import Path

from drills.dashboard import Dashboard, Reading
from drills.prometheus import Series
from testkit import Failure

GREEN_FROM_ONE = {"mode": "absolute", "steps": [{"color": "red", "value": None}, {"color": "green", "value": 1}]}


class Source:
    """Returns `history` for range queries, and `now` for instant queries."""

    def __init__(self, now, history=()):
        self.now, self.history, self.expressions = now, history, []

    def query(self, expression):
        self.expressions.append(expression)
        return [Series({"state": "down"}, [value]) for value in self.now]

    def query_range(self, expression, seconds, step_seconds):
        return [Series({"state": "down"}, list(self.history))]


def tile(source, *, instant=True, reducer="last", expr="up", overrides=(), **defaults):
    panel = {
        "title": "Tile",
        "type": "stat",
        "options": {"reduceOptions": {"calcs": [reducer]}},
        "fieldConfig": {"defaults": {"thresholds": GREEN_FROM_ONE, **defaults}, "overrides": overrides},
        "targets": [{"expr": expr, "instant": instant, "refId": "A", "legendFormat": "all {{state}}"}],
    }
    model = {
        "templating": {"list": [{"name": "node", "allValue": ".*"}]},
        "panels": [{"type": "row", "panels": [panel]}],
    }
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "dashboard.json")
        path.write_text(json.dumps(model))
        return Dashboard(path, source, "prod").tile("Tile")


def special(match, color):
    return {"type": "special", "options": {"match": match, "result": {"color": color}}}


class Tiles(unittest.TestCase):
    def test_a_threshold_includes_its_value(self):
        self.assertEqual([reading.color for reading in tile(Source([0.99, 1]))], ["red", "green"])

    def test_a_range_query_shows_the_last_value_of_a_series_that_has_ended(self):
        source = Source(now=[], history=[3, 3, math.nan])
        self.assertEqual(tile(source, instant=False, reducer="lastNotNull"), [Reading("all down", 3, "green")])
        self.assertEqual(tile(source), [Reading("No data", None, "red")])

    def test_mappings_take_precedence_over_thresholds(self):
        mappings = [
            special("null", "orange"),
            special("nan", "text"),
            {"type": "value", "options": {"-1": {"color": "gray"}, "2": {"text": "no color"}}},
            {"type": "range", "options": {"from": 5, "to": None, "result": {"color": "blue"}}},
        ]
        for now, expected in [([], "orange"), ([math.nan], "text"), ([-1.0], "gray"), ([2.0], "green"), ([5], "blue")]:
            with self.subTest(now):
                self.assertEqual(tile(Source(now), mappings=mappings)[0].color, expected)

    def test_an_override_applies_to_the_series_that_it_matches(self):
        fixed = [{"id": "color", "value": {"mode": "fixed", "fixedColor": "dark-red"}}]
        cases = [("byName", "all down", True), ("byName", "all up", False), ("byFrameRefID", "A", True)]
        for matcher, pattern, is_red in [*cases, ("byRegexp", "/down/", True), ("byRegexp", "down", False)]:
            with self.subTest(matcher=matcher, pattern=pattern):
                override = {"matcher": {"id": matcher, "options": pattern}, "properties": fixed}
                self.assertEqual(tile(Source([3]), overrides=[override])[0].is_red, is_red)

    def test_variables_are_replaced(self):
        source = Source([])
        tile(source, expr='rate(x{cluster="$cluster",node=~"${node}"}[$__rate_interval])')
        self.assertEqual(source.expressions, ['rate(x{cluster="prod",node=~".*"}[20s])'])

    def test_unsupported_features_are_errors(self):
        for feature in [{"reducer": "mean"}, {"expr": "$other"}, {"color": {"mode": "palette-classic"}}]:
            with self.subTest(feature), self.assertRaisesRegex(Failure, "unsupported"):
                tile(Source([1]), **feature)
