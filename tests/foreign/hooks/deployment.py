"""From `gcache setup` to hits with the options that it prints, and then through a rolling deployment and a REVOKE."""

import contextlib
import json
import re
import time
import types
import uuid

import psycopg
from testkit import Gcache, Postgres, until

from .application import LANGUAGES, Application
from .site import prefix

SCHEMA = """CREATE ROLE app LOGIN PASSWORD 'gcache'; GRANT CREATE ON SCHEMA public TO app; SET ROLE app;
    CREATE TABLE items (id int PRIMARY KEY, shelf int, name text, note text); CREATE INDEX ON items (shelf);
    INSERT INTO items VALUES (1, 1, 'one', '')"""
# Each migration, the columns that the next release selects, and whether the previous release still works.
RELEASES = [
    ("ADD price int", "name, note, price", True),
    ("RENAME note TO remark", "name, remark, price", False),
    ("ALTER price SET DEFAULT 0", "name, price", True),
    ("DROP remark", "name, price", True),
]
UNDEFINED_COLUMN, INSUFFICIENT_PRIVILEGE = "42703", "42501"
# The printed lines of each language, and a program around them that prints the hook's options.
PRINTED = {
    "django": (
        r"(?s)^import os$.*?^GCACHE = .*?$",
        "import json; INSTALLED_APPS = MIDDLEWARE = []\n%s\nprint(json.dumps(GCACHE))",
    ),
    "node": (
        r"^gcache\.install.*",
        "const pg = {}, gcache = { install: (_, options) => console.log(JSON.stringify(options)) };\n%s",
    ),
}


class Release:
    def __init__(self, app, database, columns):
        self.app, self.database, self.text = app, database, f"SELECT {columns} FROM items WHERE shelf = %s"

    def is_hit(self, may_fail=False):
        """Commits a new name, which two requests must then see. Returns whether the second was a hit."""
        self.database.execute("UPDATE items SET name = %s", [name := uuid.uuid4().hex])
        for _ in range(2):
            hits = self.app.count("hits")
            reply = self.app.call("scoped", "sql", "main", self.text, [1])
            if not (may_fail and reply.get("error") == UNDEFINED_COLUMN):
                assert reply.get("rows") and reply["rows"][0][0] == name, (self.text, reply)
        return self.app.count("hits") > hits


def seconds_until_hit(release, previous=None, previous_works=True):
    def request():
        if previous:
            previous.is_hit(may_fail=not previous_works)
        time.sleep(0.1)
        return release.is_hit()

    started_at = time.monotonic()
    until(f"{release.text} is a hit", request)
    return round(time.monotonic() - started_at, 1)


def check_revoke(release):
    """From its commit on, neither gcache nor the hook's store answers what the database denies."""
    app = release.app
    stored = app.count("store_hits")
    until("a read is a hit in the store", lambda: app.sql(release.text, 1) and app.count("store_hits") > stored)
    release.database.execute("REVOKE SELECT ON items FROM app")
    # Long enough for the statement to be analyzed again.
    for _ in range(30):
        app.sql(release.text, 1, error=INSUFFICIENT_PRIVILEGE)
        with app.context("GET"):
            app.sql(release.text, 1, error=INSUFFICIENT_PRIVILEGE)
        time.sleep(0.1)


def printed_options(site, language, stack, lines):
    """Runs the printed lines unedited, in a shell that has run the printed `export`."""
    pattern, program = PRINTED[language]
    [export], [code] = (re.findall(it, lines, re.MULTILINE) for it in (r"^ *export GCACHE_TOKEN=.*", pattern))
    runtime = prefix(stack) / "bin" / LANGUAGES[language][0]
    return json.loads(site.run("sh", "-ec", f'{export}\nexec "$0" -', runtime, input=program % code).stdout)


def check(site, language, stack):
    (directory := site.directory / f"deployment-{language}").mkdir()
    with contextlib.ExitStack() as cleanup:
        postgres = Postgres(site, name=f"database-{language}").start()
        database = cleanup.enter_context(psycopg.connect(postgres.url, autocommit=True))
        database.execute(SCHEMA)
        lines = site.run(site.executable, "setup", f"--origin={postgres.url}", f"--dir={directory}", input="y\n").stdout
        options = printed_options(site, language, stack, lines)
        assert (directory / "app.token").read_text().strip() not in lines
        flags = [f"--config={directory}/gcache.toml", f"--groups={directory}/groups.toml", f"--data-dir={directory}/d"]
        gcache = Gcache(site, site.executable, "serve", *flags, name=f"learning-{language}").wait_ready()
        cleanup.callback(site.kill, gcache.name)
        options |= {"url": options["url"].replace(":9379", f":{gcache.resp_port}"), "timeout": 0.5}
        own = types.SimpleNamespace(directory=site.directory, resp_port=gcache.resp_port, url=postgres.url)
        apps = [cleanup.enter_context(Application(own, language, stack, **options)) for _ in range(2)]
        release = Release(apps[0], database, "name, note")
        seconds = [seconds_until_hit(release)]
        for migration, columns, previous_works in RELEASES:
            database.execute(f"ALTER TABLE items {migration}")
            apps.reverse()
            previous, release = release, Release(apps[0], database, columns)
            seconds.append(seconds_until_hit(release, previous, previous_works))
        print(f"seconds until the first hit, and until one after each migration: {seconds}")
        check_revoke(release)
