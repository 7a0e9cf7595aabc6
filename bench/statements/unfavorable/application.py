"""Runs requests in a worker process, with or without the hook."""

import marshal
import time
import traceback
import zlib
from collections import Counter
from collections.abc import Sequence
from importlib import import_module
from typing import NamedTuple

import django
from django.conf import settings
from django.http import HttpRequest
from testkit import HOST

from .workloads import WORKLOADS, label

OUTCOMES = ("hits", "misses", "uncached")


class Response(NamedTuple):
    seconds: float
    # None if the request failed.
    checksum: int | None
    reads: Counter[str]


def start(port: int, hook: dict[str, object] | None) -> None:
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app", "PASSWORD": "gcache"}
    settings.configure(
        INSTALLED_APPS=["gcache_django"] * bool(hook) + [__package__],
        GCACHE=hook,
        DATABASES={"default": {**database, "HOST": HOST, "PORT": port}},
        TIME_ZONE="UTC",
    )
    django.setup()


def count_reads() -> Counter[str]:
    stats = import_module("gcache_django").stats() if settings.GCACHE else {}
    return Counter({name: stats.get(name, 0) for name in OUTCOMES})


def fetch(workload: str | None, numbers: Sequence[int]) -> Response:
    """A GET request with these reads of a workload, or of the other table."""
    read, checksum_seconds = WORKLOADS[workload].read if workload else label, 0.0

    def view(_request: HttpRequest) -> int:
        nonlocal checksum_seconds
        checksum = 0
        for number in numbers:
            rows, read_at = read(number), time.perf_counter()
            # Later formats depend on reference counts.
            checksum = zlib.crc32(marshal.dumps(rows, 2), checksum)
            checksum_seconds += time.perf_counter() - read_at
        return checksum

    handle = view
    if settings.GCACHE:
        hook = import_module("gcache_django")
        # The other table's reads show what gcache has kept. They are too cheap to be looked up outside a scope.
        handle = hook.middleware(view if workload else hook.scope()(view))
    request = HttpRequest()
    request.method = "GET"
    before, started_at = count_reads(), time.perf_counter()
    try:
        checksum = handle(request)
    except Exception:
        traceback.print_exc()
        checksum = None
    return Response(time.perf_counter() - started_at - checksum_seconds, checksum, count_reads() - before)
