"""Parses the Prometheus text exposition format."""

import re
from collections.abc import Iterator
from typing import NamedTuple

LABEL = re.compile(r'(\w+)\s*=\s*"((?:[^"\\]|\\["\\n])*)"')
LINE = re.compile(
    rf"(?P<name>[\w:]+)(?:\s*\{{(?P<labels>(?:\s*{LABEL.pattern}\s*(?:,|(?=\}})))*)\s*\}}\s*|\s+)"
    r"(?P<value>[-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?|[-+]?(?i:inf|nan))(?:\s+-?\d+)?"
)


class Sample(NamedTuple):
    name: str
    labels: dict[str, str]
    value: float


def unescape(value: str) -> str:
    return re.sub(r"\\(.)", lambda found: "\n" if found[1] == "n" else found[1], value)


def parse(text: str) -> Iterator[Sample]:
    """Yields the samples. Comments and malformed lines are skipped, and timestamps are ignored."""
    for line in text.split("\n"):
        if found := LINE.fullmatch(line.strip()):
            labels = {name: unescape(value) for name, value in LABEL.findall(found["labels"] or "")}
            yield Sample(found["name"], labels, float(found["value"]))
