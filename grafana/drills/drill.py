"""The steps that drills are written in: wait for health, expect an incident, expect recovery."""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from testkit import ROOT, Failure, until

from .cluster import FRONTENDS, NAME, NODES, Cluster, Load
from .dashboard import Dashboard
from .prometheus import Alert

POLL_SECONDS = 2.0
OVERVIEW = ROOT / "grafana/dashboards/overview.json"
LIGHT_LOAD = (Load("items", keys=10, per_second=20), Load("orders", keys=4, per_second=8))

# Overview tiles that are never red on a healthy cluster, however busy the machine is.
HEALTH_TILES = (
    "Nodes up",
    "Frontends up",
    "Raft quorum",
    "Firing alerts",
    "Availability",
    "Database",
    "Failing groups",
    "Groups behind",
    "Replicas out of use",
    "Eviction ratio",
    "Hit ratio",
)
HEALTHY_TIMEOUT_SECONDS = 180
TILE_TIMEOUT_SECONDS = 120


def page(name: str) -> Alert:
    return Alert(name, "page")


def ticket(name: str) -> Alert:
    return Alert(name, "ticket")


@dataclass
class Drill:
    """A running drill. `results` receives one line per measurement."""

    cluster: Cluster
    results: list[str]
    _alerts: set[Alert] = field(default_factory=set)
    _tiles: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.overview = Dashboard(OVERVIEW, self.cluster.prometheus, NAME)

    def start(self, loads: Iterable[Load] = LIGHT_LOAD, *, with_replica: bool = False) -> None:
        """Starts the cluster and its load, and waits until Overview shows it healthy."""
        self.cluster.start(with_replica=with_replica)
        for load in loads:
            self.cluster.start_load(load)
        self.expect_healthy()

    def expect_healthy(
        self, nodes: int = len(NODES), frontends: int = len(FRONTENDS), within_seconds: int = HEALTHY_TIMEOUT_SECONDS
    ) -> None:
        """Waits until Overview counts exactly these processes and has no red health tile."""
        counts = {"Nodes up": nodes, "Frontends up": frontends}

        def problems() -> list[str]:
            shown = {title: self.overview.tile(title) for title in HEALTH_TILES}
            return [
                f"{title} shows {readings}"
                for title, readings in shown.items()
                if any(reading.is_red or (title in counts and reading.value != counts[title]) for reading in readings)
            ]

        try:
            until("Overview is healthy", lambda: not problems(), within_seconds, self._pause)
        except Failure as error:
            raise Failure("; ".join([str(error), *problems()])) from None

    def expect_incident(self, fault: Callable[[], object], alerts: Mapping[Alert, int], tiles: Iterable[str]) -> None:
        """Injects `fault`. Each alert must fire within its limit in seconds, and each tile must turn red.

        All of them must then be firing or red at the same time.
        """
        started = time.monotonic()
        fault()
        limits: dict[Alert | str, int] = {alert: limit for alert, limit in alerts.items()}
        limits |= {title: max(TILE_TIMEOUT_SECONDS, *alerts.values()) for title in tiles}
        self._alerts |= set(alerts)
        self._tiles |= {title for title in limits if isinstance(title, str)}
        self._await(limits, started, active=True)

    def expect_recovery(self, repair: Callable[[], object], within_seconds: int) -> None:
        """Runs `repair`. The alerts and tiles of the incident must clear, and the cluster must be healthy."""
        started = time.monotonic()
        repair()
        signals: list[Alert | str] = [*sorted(self._alerts), *sorted(self._tiles)]
        self._await(dict.fromkeys(signals, within_seconds), started, active=False)
        self.expect_healthy(within_seconds=within_seconds)

    def expect_no_other_pages(self, *allowed: str) -> None:
        """Fails if any paging alert has fired that was neither expected nor is `allowed`, or if a rule is broken."""
        others = self.cluster.prometheus.fired() - self._alerts
        if unexpected := sorted(name for name, severity in others if severity == "page" and name not in allowed):
            raise Failure(f"unexpected pages: {', '.join(unexpected)}")
        if errors := self.cluster.prometheus.rule_errors():
            raise Failure(f"rules failed to evaluate: {'; '.join(errors)}")
        self.results.append(f"other alerts: {', '.join(map(describe, sorted(others))) or 'none'}")

    def _await(self, limits: Mapping[Alert | str, int], started: float, *, active: bool) -> None:
        """Polls until every alert (firing) and tile (red) is in the state `active`, and records when each got there."""
        reached: dict[Alert | str, float] = {}
        while True:
            firing = self.cluster.prometheus.firing()
            elapsed = time.monotonic() - started
            for signal, limit in limits.items():
                is_active = signal in firing if isinstance(signal, Alert) else self.overview.is_red(signal)
                if is_active != active:
                    reached.pop(signal, None)
                elif signal not in reached:
                    reached[signal] = elapsed
                if reached.get(signal, elapsed) > limit:
                    shown = sorted(firing) if isinstance(signal, Alert) else self.overview.tile(signal)
                    raise Failure(f"expected {outcome(signal, active)} within {limit} s, but found {shown}")
            if len(reached) == len(limits):
                self.results += [f"{outcome(signal, active)} after {reached[signal]:.0f} s" for signal in limits]
                return
            self._pause()

    def _pause(self) -> None:
        self.cluster.supervisor.sleep(POLL_SECONDS)


def describe(alert: Alert) -> str:
    return f"{alert.name} ({alert.severity})"


def outcome(signal: Alert | str, active: bool) -> str:
    if isinstance(signal, Alert):
        return f"{describe(signal)} {'firing' if active else 'resolved'}"
    return f'tile "{signal}" {"red" if active else "cleared"}'
