"""The keys of the GCACHE setting, which README.md describes."""

from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from django.core.exceptions import ImproperlyConfigured


@dataclass(frozen=True)
class Options:
    mode: Literal["record", "verify", "serve"] | None = None
    group: str = ""
    roles: Collection[str] = ()
    url: str = field(default="redis://127.0.0.1:9379", repr=False)
    timeout: float = 0.5
    file: str | Path = ""
    record_literals: bool = False

    def __post_init__(self) -> None:
        if self.mode not in ("record", "verify", "serve"):
            raise ImproperlyConfigured('GCACHE["mode"] must be "record", "verify" or "serve"')
        if self.mode == "record" and not self.file:
            raise ImproperlyConfigured('GCACHE needs a "file" to record to')
        if self.mode != "record" and (not self.group or not self.roles or isinstance(self.roles, str)):
            raise ImproperlyConfigured('GCACHE needs a "group" and a list of "roles"')
        if not self.url.startswith(("redis://", "rediss://")):
            raise ImproperlyConfigured('GCACHE["url"] must be a redis:// or rediss:// URL')
        if self.timeout <= 0:
            raise ImproperlyConfigured('GCACHE["timeout"] must be positive')
