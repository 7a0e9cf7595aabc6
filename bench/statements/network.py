"""Emulates the round trip between hosts with relays on loopback."""

import sys
import time
from statistics import median

import psycopg
from testkit import HOST, ROOT, Postgres, Supervisor, free_ports

PINGS = 1000
MAX_PING_SECONDS = 2
# A single calibration can meet a busy moment, which would shorten the round trip of every run.
CALIBRATIONS = 7

# The one-way delay for each round trip. It is calibrated once, so that all sides have the same.
_delays: dict[float, float] = {}


class Network:
    """Without a round trip, it starts no relay."""

    def __init__(self, supervisor: Supervisor, database: Postgres, round_trip_ms: float) -> None:
        self._supervisor, self._database, self._delay = supervisor, database, round_trip_ms / 2000
        self.is_delayed = round_trip_ms > 0
        # The port at which other hosts reach the database.
        self.database_port = database.port
        if self.is_delayed:
            if round_trip_ms not in _delays:
                # A relay's own wake-ups are part of the round trip.
                port = self.relay(database.port)
                excess = median(self._added_seconds(port) for _ in range(CALIBRATIONS)) - round_trip_ms / 1000
                _delays[round_trip_ms] = max(0, self._delay - excess / 2)
            self._delay = _delays[round_trip_ms]
            self.database_port = self.relay(database.port)

    def relay(self, target_port: int, port: int | None = None) -> int:
        """Returns the port at which other hosts reach `target_port`."""
        port = port or free_ports(1)[0]
        arguments = HOST, str(port), str(target_port), str(self._delay)
        self._supervisor.start(f"relay-{port}", sys.executable, "-P", ROOT / "testkit/relay.py", *arguments)
        self._supervisor.wait_for_log(f"relay-{port}", "listening")
        return port

    def database_url(self, role: str, port: int | None = None) -> str:
        return self._database.url_of(role).replace(f":{self._database.port}/", f":{port or self.database_port}/")

    def measured_round_trip_ms(self) -> float:
        return 1000 * self._added_seconds(self.database_port) if self.is_delayed else 0

    def _added_seconds(self, port: int) -> float:
        """The median time that the relay at `port` adds to an empty query."""

        def ping(connection: psycopg.Connection) -> float:
            started_at = time.perf_counter()
            connection.pgconn.exec_(b"")
            return time.perf_counter() - started_at

        with psycopg.connect(self._database.url) as near, psycopg.connect(self.database_url("postgres", port)) as far:
            deadline = time.monotonic() + MAX_PING_SECONDS
            return median(ping(far) - ping(near) for _ in range(PINGS) if time.monotonic() < deadline)
