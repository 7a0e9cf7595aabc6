"""Runs django-oscar in a worker process, with the settings of its installation guide."""

import itertools
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import django
from django.apps import apps
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.test import Client
from django.urls import include, path
from django.utils import timezone

from .workload import Request

MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "oscar.apps.basket.middleware.BasketMiddleware",
    "django.contrib.flatpages.middleware.FlatpageFallbackMiddleware",
]
CONTEXT_PROCESSORS = [
    "django.template.context_processors.request",
    "django.template.context_processors.i18n",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
    "oscar.apps.search.context_processors.search_form",
    "oscar.apps.checkout.context_processors.checkout",
    "oscar.apps.communication.notifications.context_processors.notifications",
    "oscar.core.context_processors.metadata",
]
PER_REQUEST = re.compile(r'(name="csrfmiddlewaretoken" value|<meta name="created" content)="[^"]*"')

urlpatterns: list[Any] = []


class Page(NamedTuple):
    seconds: float
    cpu_seconds: float
    # Without CSRF tokens and the time of rendering, which templates take from the system clock.
    text: str


class Clock:
    """Gives both copies of the shop the same dates. No reading repeats, so a query on the time never hits."""

    start = datetime.now(UTC)
    ticks: Iterator[int] = itertools.count()

    @classmethod
    def now(cls) -> datetime:
        return cls.start + timedelta(microseconds=next(cls.ticks))


def start(folder: Path, port: int, hook: dict[str, object] | None) -> None:
    vars(timezone)["now"] = Clock.now
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app", "HOST": "127.0.0.1"}
    database["PASSWORD"] = "gcache"
    templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}
    search = {"ENGINE": f"{__package__}.search.Engine", "PATH": folder / "index.json"}
    settings.configure(
        **{name: value for name, value in vars(import_module("oscar.defaults")).items() if name.isupper()},
        INSTALLED_APPS=["gcache_django"] * bool(hook) + import_module("oscar").INSTALLED_APPS + ["sorl.thumbnail"],
        MIDDLEWARE=["gcache_django.middleware"] * bool(hook) + MIDDLEWARE,
        GCACHE=hook,
        DATABASES={"default": {**database, "PORT": port, "ATOMIC_REQUESTS": True, "CONN_MAX_AGE": None}},
        TEMPLATES=[{**templates, "OPTIONS": {"context_processors": CONTEXT_PROCESSORS}}],
        HAYSTACK_CONNECTIONS={"default": search},
        ALLOWED_HOSTS=["testserver"],
        MEDIA_ROOT=str(folder / "media"),
        MEDIA_URL="/media/",
        ROOT_URLCONF=__name__,
        SECRET_KEY="benchmark",
        SITE_ID=1,
        STATIC_URL="/static/",
        TIME_ZONE="UTC",
    )
    django.setup()
    shop: Any = apps.get_app_config("oscar")
    urlpatterns.append(path("i18n/", include("django.conf.urls.i18n")))
    urlpatterns.extend([path("stock/<int:product>/", set_stock), path("", include(shop.urls[0]))])


def set_stock(request: HttpRequest, product: int) -> HttpResponse:
    """Stands in for a warehouse's webhook."""
    record = apps.get_model("partner.StockRecord").objects.get(product=product)
    record.num_in_stock = int(request.POST["count"])
    record.save()
    return HttpResponse(status=204)


@cache
def browser(visit: int, user: int | None) -> Client:
    client = Client()
    if user:
        client.force_login(apps.get_model("auth.User").objects.get(pk=user))
    return client


def fetch(request: Request, now: datetime) -> Page:
    Clock.start, Clock.ticks = now, itertools.count()
    client = browser(request.visit, request.user)
    started_at, cpu = time.perf_counter(), time.process_time()
    response = client.post(request.path, request.form) if request.form else client.get(request.path)
    seconds, cpu = time.perf_counter() - started_at, time.process_time() - cpu
    if response.status_code not in ((204, 302) if request.form else (200,)):
        raise RuntimeError(f"{request} returned {response.status_code}")
    return Page(seconds, cpu, response.get("Location", "") + PER_REQUEST.sub("", response.content.decode()))


def hook_counters() -> dict[str, float]:
    return dict(import_module("gcache_django").stats())
