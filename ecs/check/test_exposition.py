"""Tests of the parser for the Prometheus text format."""

import math
import unittest

from .exposition import Sample, parse


class Exposition(unittest.TestCase):
    def test_every_form_of_a_sample_is_parsed(self) -> None:
        lines = ["# HELP a 1", "", "b 3\r", "c{} 4 1700000000", ' d { x = "1" , } +Inf', r'e{x="a\"} 1,\\\n"} -2.5e1']
        expected = [
            Sample("b", {}, 3),
            Sample("c", {}, 4),
            Sample("d", {"x": "1"}, math.inf),
            Sample("e", {"x": 'a"} 1,\\\n'}, -25),
        ]
        self.assertEqual(list(parse("\n".join(lines))), expected)

    def test_malformed_lines_are_skipped(self) -> None:
        for line in ["a", "a1", "a b", "a 1 b", "{} 1", "a{x=1} 1", 'a{x="1} 1', 'a{x="1" y="2"} 1', r'a{x="\t"} 1']:
            self.assertEqual(list(parse(line)), [], line)
