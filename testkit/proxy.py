"""A `gcache proxy` process."""

import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from .gcache import Gcache, fetch, free_ports, series
from .processes import HOST, Supervisor


class Proxy:
    """Starts the server `name` on free ports of HOST, between the database at `upstream` and a group of `cache`.

    If `cache` is the path of the executable, the proxy has no group.
    `wrapper` is a command that runs its arguments, such as `prlimit`.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        cache: Gcache | Path,
        upstream: str,
        *flags: str,
        name: str = "proxy",
        group: str = "app",
        wrapper: Sequence[str] = (),
    ) -> None:
        self.supervisor, self.name = supervisor, name
        self.port, admin_port = free_ports(2)
        self.admin = f"http://{HOST}:{admin_port}"
        self.has_group = not isinstance(cache, Path)
        options = [f"--upstream={upstream}", f"--port={self.port}", f"--admin-port={admin_port}"]
        if isinstance(cache, Path):
            self.executable = cache.resolve()
        else:
            self.executable = cache.executable
            options += [f"--group={group}", f"--cache=redis://{HOST}:{cache.resp_port}"]
        self.process = supervisor.start(name, *wrapper, self.executable, "proxy", *options, *flags)

    def wait_ready(self) -> Self:
        """Waits until it can serve from the cache or, without a group, for /readyz."""
        if self.has_group:
            self.supervisor.until(f"{self.name} reaches gcache", lambda: self.metric("cache_available_info"))
        else:
            self.supervisor.until(f"{self.name} is ready", lambda: fetch(f"{self.admin}/readyz"))
        return self

    def report(self) -> Any:
        """The JSON output of `gcache proxy report`."""
        return json.loads(self.report_text("--json"))

    def report_text(self, *flags: str) -> str:
        """The output of `gcache proxy report`."""
        return self.supervisor.run(self.executable, "proxy", "report", f"--port={self.port}", *flags).stdout

    def url_of(self, role: str) -> str:
        """The URL for a role whose password is `gcache`."""
        return f"postgres://{role}:gcache@{HOST}:{self.port}/postgres"

    def metric(self, name: str, **labels: str) -> float:
        return sum(series(self.admin, f"gcache_proxy_{name}", **labels))

    def outcomes(self) -> Counter[str]:
        """The statements so far, by outcome."""
        lines = fetch(f"{self.admin}/metrics").splitlines()
        counted = (it for it in lines if it.startswith("gcache_proxy_statements_total"))
        return +Counter({it.split('outcome="')[1].split('"')[0]: int(it.split()[-1]) for it in counted})
