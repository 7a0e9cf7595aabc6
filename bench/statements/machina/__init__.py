"""django-machina, a forum."""

from functools import partial
from importlib.metadata import version
from pathlib import Path

from .. import django_server
from ..application import Application
from . import workload

APPLICATION = Application(
    name="machina",
    title=f"django-machina {version('django-machina')}",
    sources=[*django_server.SOURCES, *(Path(__file__).with_name(f"{name}.py") for name in ("data", "sizes"))],
    generate=partial(django_server.generate, __name__),
    start=partial(django_server.DjangoServer, __name__),
    connect_writer=partial(django_server.connect_writer, __name__),
    trace=workload.trace,
    subjects=workload.POPULAR_TOPICS,
    show=workload.show,
    writes=workload.WRITES,
    supports_cachalot=True,
)
