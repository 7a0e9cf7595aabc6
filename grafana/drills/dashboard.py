"""Evaluates the panels of a dashboard's JSON model as Grafana does, in its default view.

Supports what the generator emits. Anything else that affects a value or a color is an error, not ignored.
"""

import json
import math
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from testkit import Failure

from .prometheus import Series

Json = dict[str, Any]

# Grafana's intervals for a 15-minute range and the provisioned data source's 5 s scrape interval.
RANGE_SECONDS = 900
STEP_SECONDS = 5
INTERVALS = {"__range": f"{RANGE_SECONDS}s", "__interval": f"{STEP_SECONDS}s", "__rate_interval": "20s"}
VARIABLE = re.compile(r"\$\{(\w+)\}|\$([A-Za-z_]\w*)")
LEGEND_LABEL = re.compile(r"\{\{\s*(\w+)\s*\}\}")


class DataSource(Protocol):
    def query(self, expression: str) -> list[Series]: ...

    def query_range(self, expression: str, seconds: int, step_seconds: int) -> list[Series]: ...


class Reading(NamedTuple):
    """One value shown by a panel. `value` is None if the panel has no data."""

    name: str
    value: float | None
    color: str

    @property
    def is_red(self) -> bool:
        return self.color.split("-")[-1] == "red"


def reduce(values: list[float], reducer: str) -> float | None:
    if reducer == "lastNotNull":
        values = [value for value in values if not math.isnan(value)]
    elif reducer != "last":
        raise Failure(f"unsupported reducer {reducer}")
    return values[-1] if values else None


def mapped(value: float | None, mapping: Json) -> Json | None:
    """The result of a value mapping, if it matches."""
    options = mapping["options"]
    result: Json | None
    match mapping["type"]:
        case "special":
            kind = "null" if value is None else "nan" if math.isnan(value) else "number"
            result = options["result"] if kind in options["match"].split("+") else None
        case "value":
            result = None if value is None else options.get(repr(value).removesuffix(".0"))
        case "range":
            low, high = options.get("from"), options.get("to")
            is_inside = value is not None and (low is None or value >= low) and (high is None or value <= high)
            result = options["result"] if is_inside else None
        case other:
            raise Failure(f"unsupported value mapping {other}")
    return result


def color(value: float | None, config: Json) -> str:
    """The color of the first matching mapping, or else of the color scheme. No data and NaN get the base threshold."""
    results = (mapped(value, mapping) for mapping in config.get("mappings", []))
    result = next((result for result in results if result is not None), {})
    if result.get("color"):
        return str(result["color"])
    scheme = config.get("color", {"mode": "thresholds"})
    if scheme["mode"] == "fixed":
        return str(scheme["fixedColor"])
    if scheme["mode"] != "thresholds" or config["thresholds"]["mode"] != "absolute":
        raise Failure(f"unsupported color scheme {scheme['mode']} or threshold mode")
    base, *steps = config["thresholds"]["steps"]
    reached = [step for step in steps if value is not None and value >= step["value"]]
    return str([base, *reached][-1]["color"])


def field_config(panel: Json, name: str, ref_id: str) -> Json:
    """A series' configuration: the panel's defaults with the matching overrides applied in order."""
    config = dict(panel["fieldConfig"]["defaults"])
    for override in panel["fieldConfig"].get("overrides", []):
        pattern = override["matcher"]["options"]
        match override["matcher"]["id"]:
            case "byName":
                applies = pattern == name
            case "byFrameRefID":
                applies = pattern == ref_id
            case "byRegexp":
                delimited = re.fullmatch(r"/(.*)/", pattern)
                applies = bool(re.search(delimited[1], name) if delimited else re.fullmatch(pattern, name))
            case other:
                raise Failure(f"unsupported override matcher {other}")
        if applies:
            config |= {setting["id"]: setting["value"] for setting in override["properties"]}
    return config


def legend(template: str, labels: dict[str, str]) -> str:
    return LEGEND_LABEL.sub(lambda label: labels.get(label[1], ""), template)


def panels(parent: Json) -> Iterator[Json]:
    """The panels of a dashboard, including those of collapsed rows."""
    for panel in parent.get("panels", []):
        yield from panels(panel) if panel["type"] == "row" else [panel]


class Dashboard:
    """A dashboard with `cluster` selected and the other variables set to All."""

    def __init__(self, path: Path, source: DataSource, cluster: str) -> None:
        self._path = path
        self._source = source
        self._model: Json = json.loads(path.read_text())
        variables = [variable for variable in self._model["templating"]["list"] if "allValue" in variable]
        self._variables = INTERVALS | {variable["name"]: variable["allValue"] for variable in variables}
        self._variables["cluster"] = cluster

    def tile(self, title: str) -> list[Reading]:
        """What the stat panel with this title shows: one reading per series, or one without a value."""
        panel = self._panel(title, "stat")
        (reducer,) = panel["options"]["reduceOptions"]["calcs"]
        readings = []
        for name, ref_id, values in self._series(panel):
            value = reduce(values, reducer)
            readings.append(Reading(name, value, color(value, field_config(panel, name, ref_id))))
        readings = readings or [Reading("No data", None, color(None, panel["fieldConfig"]["defaults"]))]
        if panel["options"].get("colorMode") == "none":
            return [reading._replace(color="text") for reading in readings]
        return readings

    def is_red(self, title: str) -> bool:
        return any(reading.is_red for reading in self.tile(title))

    def graph(self, title: str) -> dict[str, float]:
        """The current value of each series of the time series panel with this title."""
        panel = self._panel(title, "timeseries")
        now = panel | {"targets": [target | {"instant": True} for target in panel["targets"]]}
        return {name: values[-1] for name, _, values in self._series(now)}

    def _panel(self, title: str, kind: str) -> Json:
        for panel in panels(self._model):
            if (panel["title"], panel["type"]) == (title, kind):
                if panel.get("transformations"):
                    raise Failure(f"panel {title!r} has transformations, which are not supported")
                return panel
        raise Failure(f"{self._path.name} has no {kind} panel {title!r}")

    def _series(self, panel: Json) -> Iterator[tuple[str, str, list[float]]]:
        """The display name, query ID and values of each series."""
        for target in panel["targets"]:
            expression = VARIABLE.sub(self._variable, target["expr"])
            if target.get("instant"):
                found = self._source.query(expression)
            else:
                found = self._source.query_range(expression, RANGE_SECONDS, STEP_SECONDS)
            for series in found:
                yield legend(target.get("legendFormat", ""), series.labels), target["refId"], series.values

    def _variable(self, reference: re.Match[str]) -> str:
        name = reference[1] or reference[2]
        if name not in self._variables:
            raise Failure(f"{self._path.name} uses the unsupported variable ${name}")
        return str(self._variables[name])
