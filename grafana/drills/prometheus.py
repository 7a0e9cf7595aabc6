"""A Prometheus server with the repository's configuration and rules. Only addresses are changed."""

import json
import shutil
import time
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode

from testkit import ROOT, Failure, Supervisor, fetch

CONFIGURATION = ROOT / "grafana/prometheus"
PORT = 19090


class Series(NamedTuple):
    labels: dict[str, str]
    # Oldest first. An instant query has one value.
    values: list[float]


class Alert(NamedTuple):
    name: str
    severity: str


def configuration(shipped: str, discovery_url: str) -> str:
    """The shipped prometheus.yml for a cluster that has no Alertmanager and no CloudWatch exporter."""
    replacements = {
        "http://nodes.gcache.internal:2112": discovery_url,
        '["localhost:9093"]': "[]",
        '["localhost:5000"]': "[]",
    }
    for old, new in replacements.items():
        if old not in shipped:
            raise Failure(f"prometheus.yml does not contain {old}; update {__file__}")
        shipped = shipped.replace(old, new)
    return shipped


class Prometheus:
    def __init__(self, supervisor: Supervisor, host: str, discovery_url: str) -> None:
        self._supervisor = supervisor
        self._address = f"{host}:{PORT}"
        self._directory = supervisor.directory / "prometheus"
        shutil.copytree(CONFIGURATION, self._directory, ignore=shutil.ignore_patterns("tests"))
        self._file = self._directory / "prometheus.yml"
        self._file.write_text(configuration(self._file.read_text(), discovery_url))

    def start(self) -> None:
        options = [
            f"--config.file={self._file}",
            f"--storage.tsdb.path={self._directory}/data",
            f"--web.listen-address={self._address}",
        ]
        self._supervisor.start("prometheus", "prometheus", *options)
        self._supervisor.until("Prometheus is ready", lambda: fetch(f"http://{self._address}/-/ready"))

    def stop(self) -> None:
        self._supervisor.stop("prometheus")

    def restart_with_empty_storage(self) -> None:
        self.stop()
        shutil.rmtree(self._directory / "data")
        self.start()

    def query(self, expression: str) -> list[Series]:
        found = self._api("query", query=expression)["result"]
        return [Series(series["metric"], [float(series["value"][1])]) for series in found]

    def query_range(self, expression: str, seconds: int, step_seconds: int) -> list[Series]:
        end = time.time()
        found = self._api("query_range", query=expression, start=end - seconds, end=end, step=step_seconds)["result"]
        return [Series(series["metric"], [float(value) for _, value in series["values"]]) for series in found]

    def firing(self) -> set[Alert]:
        alerts = [alert["labels"] for alert in self._api("alerts")["alerts"] if alert["state"] == "firing"]
        return {Alert(labels["alertname"], labels["severity"]) for labels in alerts}

    def fired(self) -> set[Alert]:
        """The alerts that have fired at any time since the storage was created."""
        found = self.query('last_over_time(ALERTS{alertstate="firing"}[1d])')
        return {Alert(series.labels["alertname"], series.labels["severity"]) for series in found}

    def rule_errors(self) -> list[str]:
        rules = [rule for group in self._api("rules")["groups"] for rule in group["rules"]]
        return [f"{rule['name']}: {rule['lastError']}" for rule in rules if rule.get("lastError")]

    def _api(self, path: str, **parameters: str | float) -> Any:
        try:
            return json.loads(fetch(f"http://{self._address}/api/v1/{path}?{urlencode(parameters)}"))["data"]
        except HTTPError as error:
            raise Failure(f"Prometheus request {path} {parameters} failed: {error.read().decode()}") from None
