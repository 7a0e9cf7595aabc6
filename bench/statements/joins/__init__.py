"""A wiki whose pages are joined lists."""

from functools import partial
from pathlib import Path

from .. import django_server
from ..application import Application
from . import reloads, workload

HERE = Path(__file__).parent
APPLICATION = Application(
    name="joins",
    title="Joined lists",
    sources=[*django_server.SOURCES, *(HERE / f"{name}.py" for name in ("data", "models", "sizes"))],
    generate=partial(django_server.generate, __name__),
    start=partial(reloads.ObservedServer, __name__),
    connect_writer=partial(django_server.connect_writer, __name__),
    trace=workload.trace,
    subjects=workload.POPULAR_PAGES,
    show=workload.show,
    writes=workload.WRITES,
    supports_cachalot=True,
    writes_only_in_checks=True,
)
