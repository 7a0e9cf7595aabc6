"""Installs the hook on each PostgreSQL connection that Django opens."""

import atexit
from typing import Any

import psycopg
from django.apps import AppConfig
from django.conf import settings
from django.db.backends.signals import connection_created

from . import report
from .client import Client
from .cursor import cursor_class
from .options import Options
from .session import Session


class GcacheConfig(AppConfig):
    name = "gcache_django"

    def ready(self) -> None:
        self.client = Client(Options(**getattr(settings, "GCACHE", {})))
        connection_created.connect(self.attach)
        if self.client.options.mode == "verify":
            atexit.register(report.log_summary)

    def attach(self, connection: Any, **_: Any) -> None:
        raw = connection.connection
        # With a pool, the signal repeats at each checkout.
        if isinstance(raw, psycopg.Connection) and not hasattr(raw, "gcache"):
            vars(raw)["gcache"] = Session(raw, self.client)
            base: type = raw.cursor_factory
            raw.cursor_factory = cursor_class(base)
