"""The header of a report, and progress messages."""

import os
import platform
import re
import shlex
import sys
import time
from importlib.metadata import version
from pathlib import Path

from testkit import Postgres, Supervisor, run


def header(title: str, gcache: Path, package_names: list[str], has_database_core: bool = False) -> str:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [platform.machine()]
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    with Supervisor() as supervisor:
        postgres = Postgres(supervisor).start().sql("SHOW server_version").split()[0]
    packages = ", ".join(f"{name} {version(name)}" for name in package_names)
    cores = len(os.sched_getaffinity(0))
    sharing = "with one core reserved for PostgreSQL" if has_database_core and cores > 1 else "shared by all processes"
    return f"""# {title}

Results of `{shlex.join(["./justw", "bench-statements", *sys.argv[2:]])}`; see the [method](../statements/README.md).

- Hardware: {cores} cores of {models[0]} and {memory_gib:.0f} GiB, {sharing}.
  The load average was {os.getloadavg()[0]:.1f} at the start.
- Versions: {run(gcache, "--version").stdout.splitlines()[0]}, PostgreSQL {postgres},
  Python {platform.python_version()}, {packages}.
"""


def progress(step: str) -> None:
    print(f"{time.strftime('%X')} {step}", file=sys.stderr)
