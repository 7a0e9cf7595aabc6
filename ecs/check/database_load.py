"""Measures the CPU of the local ECS's databases against a control: a PostgreSQL that serves pages without a cache.

The same query can take twice the CPU time while another thread shares its physical core, as happens when tasks start.
That slows the control too, so the ratio of the two follows the work and not the machine.
"""

import contextlib
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple

from local.database import OWN, SCRIPT
from local.limits import Limits

from .harness import ask, require
from .week import until

# In seconds: the length of a window, and of a baseline.
WINDOW, BASELINE = 5, 20


class Control(NamedTuple):
    url: str
    cgroup: Limits

    def execute(self, statements: str) -> None:
        subprocess.run(["psql", "-Xq", "--set", "ON_ERROR_STOP=1", self.url], input=statements, text=True, check=True)

    def cpu_seconds(self) -> float:
        seconds = self.cgroup.seconds()
        require(seconds is not None, "the control's CPU time is unknown, because no cgroup could be created")
        return float(seconds)


@contextlib.contextmanager
def control_database() -> Iterator[Control]:
    """Runs an empty PostgreSQL on loopback, with the CPU share of the other databases."""
    with contextlib.closing(Limits("control", weight=16)) as cgroup:
        command = [*cgroup.join(), str(SCRIPT), "--port", "0", "--until-eof"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=OWN) as server:
            assert server.stdout
            url = server.stdout.readline().strip()
            require(url, "the control database failed to start")
            yield Control(url, cgroup)


class Window(NamedTuple):
    start: float
    # The CPU of the primary and its replica.
    cores: float
    # The same, as a multiple of the control's.
    load: float


class DatabaseLoad:
    """Samples the CPU time of the primary, its replica and the control each second."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._samples: list[tuple[float, float, float]] = []
        self._is_closed, self._thread = threading.Event(), threading.Thread(target=self._sample, daemon=True)
        self._thread.start()

    def _sample(self) -> None:
        while not self._is_closed.wait(1):
            self._samples.append((time.time(), float(ask("database-cpu")), self._control.cpu_seconds()))

    def close(self) -> None:
        self._is_closed.set()
        self._thread.join()

    def windows(self, since: float, length: int = WINDOW) -> list[Window]:
        require(self._thread.is_alive(), "the databases' CPU time is no longer sampled")
        samples, found = [it for it in self._samples if it[0] >= since], []
        for first, last in zip(samples, samples[length:], strict=False):
            seconds, used, control = (after - before for before, after in zip(first, last, strict=True))
            found.append(Window(first[0], used / seconds, used / control))
        return found

    def baseline(self) -> Window:
        since = time.time()
        until("the baseline is measured", lambda: self.windows(since, BASELINE))
        return self.windows(since, BASELINE)[0]
