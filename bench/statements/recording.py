"""Records an application's statements with the hook, and keeps the recording with the dataset."""

from itertools import islice
from pathlib import Path

from testkit import ROOT, Failure, Supervisor

from . import guide
from .application import Application, Setup
from .datasets import digest
from .load import Load, Writer
from .options import Options
from .report import progress
from .servers import start_database

HERE = Path(__file__).parent


def record(application: Application, dataset: Path, options: Options, is_prepared: bool) -> Path:
    """Plays the start of another seed's trace. Prepared statements get their own recording, as their text differs."""
    requests = list(islice(application.trace(options.seed + 1), options.record))
    folders = [ROOT / "clients/django/gcache_django", ROOT / "clients/node-postgres", HERE / application.name]
    sources = sorted(file for folder in folders for file in folder.iterdir() if file.is_file())
    settings = guide.record_options(Path(), options.record_literals), is_prepared
    recording = dataset / f"recording-{digest([*sources, HERE / 'django_worker.py'], requests, settings)}.sql"
    if recording.exists():
        return recording
    progress(f"{application.name}: recording {len(requests)} requests")
    with Supervisor() as supervisor:
        database, file = start_database(supervisor, "replica", dataset / "postgres"), supervisor.directory / "app.sql"
        hook = guide.record_options(file, options.record_literals)
        server = application.start(supervisor, Setup(dataset / "files", database.port, 1, is_prepared, hook=hook))
        load = Load(server, Writer(application, lambda script: None, options.seed), clients=1)
        for request in requests:
            load.fetch(0, request)
        if load.wrong.total():
            raise Failure("a request failed during the recording")
        recording.write_bytes(file.read_bytes())
    return recording
