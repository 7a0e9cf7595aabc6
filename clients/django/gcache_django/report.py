"""Counters, log messages and recordings, none of which contain argument values."""

import logging
import threading
import time
from functools import lru_cache
from pathlib import Path

from .sql import has_literals, parameterize, redact

SUMMARY_SECONDS = 60
MAX_LOGGED_CHARS = 16384

log = logging.getLogger("gcache_django")
_counts = dict.fromkeys(["hits", "misses", "uncached", "errors", "mismatches", "reordered", "raced", "stale"], 0)
_lock = threading.Lock()
_summary_at = time.monotonic()


def count(name: str) -> None:
    with _lock:
        _counts[name] += 1


def stats() -> dict[str, float]:
    """This process's counters, and the share of its reads that were hits."""
    reads = _counts["hits"] + _counts["misses"] + _counts["uncached"]
    return {**_counts, "hit_ratio": round(_counts["hits"] / max(reads, 1), 3)}


def log_summary(interval: float = 0) -> None:
    global _summary_at
    if time.monotonic() >= _summary_at + interval and any(_counts.values()):
        _summary_at = time.monotonic()
        log.warning("gcache verify: %s", " ".join(f"{name}={value}" for name, value in stats().items()))


@lru_cache(2048)
def warn_once(message: str) -> None:
    log.warning("%s", message)


@lru_cache(2048)
def name_uncached(text: str, may_write: bool) -> None:
    cause = ", which may write" if may_write else ""
    warn_once(f"gcache does not cache this read{cause}: {redact(text[:MAX_LOGGED_CHARS])}")


@lru_cache(2048)
def record(text: str, file: str | Path, with_literals: bool) -> None:
    text = parameterize(text)
    if has_literals(text) and not with_literals:
        warn_once(f'gcache records this statement only with "record_literals": {redact(text)}')
    else:
        _append_once(text, file)


@lru_cache(2048)
def _append_once(text: str, file: str | Path) -> None:
    try:
        # One write, so that processes can share the file.
        with open(file, "ab", buffering=0) as output:
            output.write(f"{text};\n".encode())
    except OSError as error:
        warn_once(f"gcache failed to record a statement: {error}")
