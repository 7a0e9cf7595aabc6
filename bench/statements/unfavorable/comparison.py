"""Sets up both sides for a workload, runs them in turn, and summarizes the difference."""

import math
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from testkit import HOST, TIMEOUT_SECONDS, Failure, Gcache, Supervisor

from .application import OUTCOMES
from .side import PROBED_LABELS, RECOVERY_SECONDS, Counters, Side, Turn
from .workloads import LABELS, WORKLOADS


class Comparison:
    def __init__(self, supervisor: Supervisor, gcache: Path, name: str, share_tokens: bool) -> None:
        self.workload = WORKLOADS[name]
        self.direct, self.hooked = self.sides = Side(supervisor, name, "replica"), Side(supervisor, name, "logical")
        recording, groups = supervisor.directory / "app.sql", supervisor.directory / "groups.toml"
        self.direct.start_application(None)
        self.hooked.start_application({"mode": "record", "file": recording})
        for side in self.sides:
            side.take_turn()
            side.turns.clear()
        self.hooked.worker.shutdown()
        origin = f"--origin={self.hooked.database.url_of('cache')}"
        done = supervisor.run(gcache, "group", "init", origin, "--statements", recording)
        if "skipped line" in done.stderr:
            raise Failure(f"the group lacks a statement of the workload:\n{done.stderr}")
        groups.write_text(done.stdout)
        self.hooked.database.publish(gcache, done.stdout)
        self.server = Gcache(supervisor, gcache, "serve", origin, f"--groups={groups}").wait_ready()
        url, sharing = f"redis://{HOST}:{self.server.resp_port}", {"share_tokens": True} if share_tokens else {}
        self.hooked.start_application({"mode": "serve", "group": "app", "roles": ["app"], "url": url, **sharing})
        # With an empty cache, so that the checker's queries are not deducted as idle cost.
        self.idle_cores = [min(pair) for pair in zip(self._sample_idle(), self._sample_idle(), strict=True)]
        supervisor.until("the other table is cached", lambda: self._count_hits(range(1, LABELS + 1)) == LABELS)

    def interleave(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            for side in self.sides if len(self.direct.turns) % 2 else reversed(self.sides):
                side.take_turn()

    def measure(self, seconds: float) -> tuple[dict[str, str], dict[str, str]]:
        """Returns the cells of the tables of costs and of requests."""
        first, before = len(self.direct.turns), [side.counters() for side in self.sides]
        if self.workload.freezes:
            self.server.process.send_signal(signal.SIGSTOP)
            self.hooked.disturbed_at, self.idle_cores = math.inf, [0, 0]
        if self.workload.event:
            self._run_event()
        else:
            self.interleave(seconds)
        used = [side.counters().since(old) for side, old in zip(self.sides, before, strict=True)]
        costs = self._costs(used, first)
        if self.workload.freezes:
            self.server.process.send_signal(signal.SIGCONT)
            self.hooked.disturbed_at = time.monotonic()
        if self.workload.freezes or self.workload.event:
            self.interleave(2 * RECOVERY_SECONDS)
        return costs, self._requests(first)

    def count_errors(self) -> tuple[int, int]:
        """Failed requests and differing responses, including those of the adaptation period."""
        sums = [[it.checksum for turn in side.turns for it in (turn.request, turn.probe)] for side in self.sides]
        different = sum(None not in pair and pair[0] != pair[1] for pair in zip(*sums, strict=True))
        return sum(side.count(None) for side in sums), different

    def _sample_idle(self) -> list[float]:
        before = [side.counters() for side in self.sides]
        time.sleep(1)
        used = [side.counters().since(old) for side, old in zip(self.sides, before, strict=True)]
        return [it.cpu_seconds / it.seconds for it in used]

    def _count_hits(self, labels: range) -> int:
        return sum(self.hooked.fetch(None, [key]).reads["hits"] for key in labels)

    def _run_event(self) -> None:
        """One side after the other. If they alternated, only the first to meet a lock would wait for it."""
        with ThreadPoolExecutor(1) as pool:
            event = pool.submit(self.hooked.database.sql, self.workload.event, "app")
            while not event.done():
                self.hooked.take_turn()
            event.result()
            ended_at = time.monotonic()
            while time.monotonic() < max(ended_at, self.hooked.disturbed_at) + RECOVERY_SECONDS:
                if time.monotonic() > ended_at + TIMEOUT_SECONDS:
                    raise Failure(f"the change stream still lags {TIMEOUT_SECONDS} s after the event")
                self.hooked.take_turn()
            event = pool.submit(self.direct.database.sql, self.workload.event, "app")
            while len(self.direct.turns) < len(self.hooked.turns):
                self.direct.take_turn()
            event.result()

    def _costs(self, used: list[Counters], first: int) -> dict[str, str]:
        direct, hooked = used
        cpu = [
            it.cpu_seconds - idle * (it.seconds - it.active_seconds)
            for it, idle in zip(used, self.idle_cores, strict=True)
        ]
        medians = [1000 * median(turn.request.seconds for turn in side.turns[first:]) for side in self.sides]
        wal = f"{hooked.wal_bytes / 1000:,.1f} / {direct.wal_bytes / 1000:,.1f}"
        return {
            "Requests": f"{len(self.direct.turns) - first:,}",
            "Database CPU (s)": f"**{cpu[1] / cpu[0]:.2f}×** ({cpu[1]:.2f} / {cpu[0]:.2f})",
            "With all idle time": f"{hooked.cpu_seconds / direct.cpu_seconds:.2f}×",
            "WAL sender": f"+{hooked.sender_seconds / cpu[0]:.2f}×",
            "WAL (kB)": f"**{hooked.wal_bytes / direct.wal_bytes:.2f}×** ({wal})"
            if self.workload.has_writes
            else f"No writes ({wal})",
            "Median request (ms)": f"**{medians[1] / medians[0]:.2f}×** ({medians[1]:,.1f} / {medians[0]:,.1f})",
        }

    def _requests(self, first: int) -> dict[str, str]:
        direct, hooked = (
            1000 * max(max(turn.request.seconds, turn.probe.seconds) for turn in side.turns[first:])
            for side in self.sides
        )
        turns, (failed, different) = self.hooked.turns[first:], self.count_errors()
        reads, unprobed = sum((turn.request.reads for turn in turns), Counter[str]()), range(LABELS, PROBED_LABELS, -1)
        return {
            "Worst request (ms)": f"**{hooked - direct:+,.0f}** ({hooked:,.0f} / {direct:,.0f})",
            "Failed": str(failed),
            "Different": str(different),
            "Hits, misses, uncached": ", ".join(f"{reads[name] / max(reads.total(), 1):.0%}" for name in OUTCOMES),
            "Other table's hits": describe_probes(turns),
            "Outside lag and freeze": describe_probes([turn for turn in turns if not turn.is_disturbed]),
            "Results kept": f"{self._count_hits(unprobed) / len(unprobed):.0%}",
        }


def describe_probes(turns: list[Turn]) -> str:
    hits = sum(turn.probe.reads["hits"] for turn in turns)
    return f"{hits / len(turns):.1%} of {len(turns):,}" if turns else "No reads"
