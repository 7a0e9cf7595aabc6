"""A `gcache proxy` process."""

from collections import Counter
from collections.abc import Sequence
from typing import Self

from .gcache import Gcache, fetch, free_ports, series
from .processes import HOST, Supervisor


class Proxy:
    """Starts the server `name` on free ports of HOST, between the database at `upstream` and a group of `cache`.

    `wrapper` is a command that runs its arguments, such as `prlimit`.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        cache: Gcache,
        upstream: str,
        *flags: str,
        name: str = "proxy",
        group: str = "app",
        wrapper: Sequence[str] = (),
    ) -> None:
        self.supervisor, self.name = supervisor, name
        self.port, admin_port = free_ports(2)
        self.admin = f"http://{HOST}:{admin_port}"
        addresses = [f"--port={self.port}", f"--admin-port={admin_port}", f"--cache=redis://{HOST}:{cache.resp_port}"]
        self.process = supervisor.start(
            name, *wrapper, cache.executable, "proxy", f"--upstream={upstream}", f"--group={group}", *addresses, *flags
        )

    def wait_ready(self) -> Self:
        """Waits until it can serve from the cache."""
        self.supervisor.until(f"{self.name} reaches gcache", lambda: self.metric("cache_available_info"))
        return self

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
