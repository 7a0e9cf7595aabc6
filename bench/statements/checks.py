"""The sequential checks that follow a measurement, on the cache that it has left."""

import difflib
import random
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from .application import Application, Server
from .load import REQUESTS_PER_BACKGROUND_WRITE, Load
from .trace import Request

CONTENDED_SUBJECTS = 3
MAX_DIFF_LINES = 16


def compare(load: Load, reference: Server, requests: Iterable[Request]) -> None:
    """Repeats each read in a process without a cache, on the same database and with the same session."""
    for number, request in enumerate(requests, 1):
        client = number % load.clients
        session = load.session(client, request.visit)
        actual, _ = load.fetch(client, request)
        if not request.is_write:
            expected = reference.fetch(0, request, session)
            lines = difflib.unified_diff(expected.text.splitlines(), actual.text.splitlines(), n=1, lineterm="")
            is_equal = expected.text == actual.text
            load.judge("different", request, None if is_equal else "\n".join(islice(lines, MAX_DIFF_LINES)))
        if number % REQUESTS_PER_BACKGROUND_WRITE == 0:
            load.writer.write_next()


def contend(load: Load, application: Application, count: int) -> None:
    """Commits a change just before each request for a popular page, and another one during the request."""
    rng, seconds = random.Random(1), 0.0
    writes = [write for write in application.writes if write.pattern]
    subjects = [subject for subject in application.subjects.ranked[:100] if application.show(subject).subject]
    with ThreadPoolExecutor(1) as client:
        for number, subject in enumerate(rng.choices(subjects[:CONTENDED_SUBJECTS], k=count)):
            load.writer.write(rng.choice(writes), subject)
            response = client.submit(load.fetch, number % load.clients, application.show(subject))
            time.sleep(rng.uniform(0, seconds))
            load.writer.write(rng.choice(writes), subject)
            _, seconds = response.result()
