"""A Django application for hits.py. Prints each round's CPU microseconds per hit, without and with trace comments."""

import json
import os
import sys
import time

import django
import gcache_django
from django.conf import settings
from django.db import connection

OPTIONS = json.loads(sys.argv[1])


def micros_per_hit(has_comments: bool) -> float | None:
    """None unless nearly all reads were hits. Like an ORM's, each text is a new string."""
    rows, page = OPTIONS["rows"], OPTIONS["page"]
    comments = [f" /*traceparent='00-{os.urandom(24).hex()}-01'*/" * has_comments for _ in range(rows)]
    texts = [OPTIONS["statement"].replace("$1", "%s") + it for it in comments]
    hits, before = gcache_django.stats()["hits"], time.process_time()
    for first in range(0, rows, page):
        with gcache_django.scope():
            for row in range(first, first + page):
                with connection.cursor() as cursor:
                    cursor.execute(texts[row], [row + 1])
                    cursor.fetchall()
    micros: float = (time.process_time() - before) * 1e6 / rows
    return micros if gcache_django.stats()["hits"] - hits >= 0.99 * rows else None


DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "OPTIONS": OPTIONS["database"]}
settings.configure(DATABASES={"default": DATABASE}, INSTALLED_APPS=["gcache_django"], GCACHE=OPTIONS["hook"])
django.setup()
print(json.dumps([[micros_per_hit(False), micros_per_hit(True)] for _ in range(OPTIONS["rounds"])]))
