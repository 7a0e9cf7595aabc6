"""Runs in a Django worker process: applies a side's settings, and serves requests through the test client."""

import contextlib
import re
import sys
import time
import traceback
from collections.abc import Callable
from functools import cache, partial
from http.cookies import SimpleCookie
from importlib import import_module
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core.signals import request_finished
from django.db import connection, transaction
from django.test import Client
from testkit import HOST, ROOT

from .application import Response, Session, Setup
from .trace import Request

# psycopg's default, which Django overrides to disable prepared statements.
PREPARE_THRESHOLD = 5
PER_REQUEST = re.compile(r'(name="csrfmiddlewaretoken" value|<meta name="created" content)="[^"]*"')

_for_lifetime = contextlib.ExitStack()
_sql_seconds = 0.0


def _timed(call: Callable[..., Any], *arguments: Any) -> Any:
    global _sql_seconds
    started_at = time.perf_counter()
    try:
        return call(*arguments)
    finally:
        _sql_seconds += time.perf_counter() - started_at


def sql_seconds() -> float:
    return _sql_seconds


def start(package: str, setup: Setup) -> None:
    """`package` has the modules `settings` and `urls`."""
    module = import_module(f"{package}.settings")
    if setup.uses_psycopg2:
        # Django takes psycopg 3 if it can import it. The harness has imported it above.
        sys.modules["psycopg"] = None  # type: ignore[assignment]
    site: dict[str, Any] = module.configure(setup.files)
    database = site.setdefault("DATABASES", {"default": {}})["default"]
    database |= {"ENGINE": "django.db.backends.postgresql", "HOST": HOST, "PORT": setup.database_port}
    database |= {"NAME": "postgres", "USER": "app", "PASSWORD": "gcache", "CONN_MAX_AGE": None}
    database["OPTIONS"] = {"sslmode": "disable", "gssencmode": "disable"}
    if setup.is_prepared:
        database["OPTIONS"] |= {"server_side_binding": True, "prepare_threshold": PREPARE_THRESHOLD}
    if setup.hook:
        sys.path.insert(0, str(ROOT / "clients/django"))
        site["INSTALLED_APPS"] = ["gcache_django", *site["INSTALLED_APPS"]]
        site["MIDDLEWARE"] = ["gcache_django.middleware", *site["MIDDLEWARE"]]
        site["GCACHE"] = setup.hook
    caches = site.setdefault("CACHES", {})
    caches["default"] = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
    if setup.valkey_url:
        site["INSTALLED_APPS"] = [*site["INSTALLED_APPS"], "cachalot"]
        site["CACHALOT_CACHE"] = "valkey"
        caches["valkey"] = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": setup.valkey_url}
    settings.configure(
        **site,
        ALLOWED_HOSTS=["testserver"],
        MEDIA_ROOT=str(setup.files / "media"),
        MEDIA_URL="/media/",
        ROOT_URLCONF=f"{package}.urls",
        SECRET_KEY="benchmark",
        STATIC_URL="/static/",
        TIME_ZONE="UTC",
    )
    django.setup()
    if setup.uses_psycopg2 and import_module("django.db.backends.postgresql.psycopg_any").is_psycopg3:
        raise RuntimeError("Django has loaded psycopg 3, but this side needs psycopg2")
    if setup.reconnects:
        # The test client disconnects the receiver that would apply CONN_MAX_AGE.
        request_finished.connect(lambda **_: connection.close(), weak=False)
    connection.execute_wrappers.insert(0, _timed)
    connection.commit = partial(_timed, connection.commit)  # type: ignore[method-assign]
    if setup.valkey_url and setup.is_reference:
        _for_lifetime.enter_context(import_module("cachalot.api").cachalot_disabled())


def generate(package: str) -> None:
    import_module(f"{package}.data").generate()


@cache
def _client() -> Client:
    return Client()


def _browser(session: Session) -> Client:
    _client().cookies = SimpleCookie(session)
    return _client()


def _session(browser: Client) -> Session:
    return {name: cookie.value for name, cookie in browser.cookies.items() if cookie.value}


def sign_in(user: int) -> Session:
    browser = _browser({})
    browser.force_login(apps.get_model("auth.User").objects.get(pk=user))
    return _session(browser)


def fetch(request: Request, session: Session) -> Response:
    browser = _browser(session)
    try:
        response = browser.post(request.target, request.data) if request.is_write else browser.get(request.target)
    except Exception:
        return Response(traceback.format_exc(limit=-8), session, is_ok=False)
    if response.status_code != (302 if request.is_write else 200):
        return Response(f"status {response.status_code}", session, is_ok=False)
    return Response(PER_REQUEST.sub("", response.content.decode()), _session(browser))


def commit(script: str) -> None:
    """django-cachalot finds the tables in the script, and invalidates them after the commit."""
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(script)


def hook_counters() -> dict[str, float]:
    return dict(import_module("gcache_django").stats())
