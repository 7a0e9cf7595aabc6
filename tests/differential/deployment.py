"""The database and the gcache under test, and the operations that the checks need from them."""

import json
from pathlib import Path

import psycopg
import redis
from testkit import Gcache, Postgres, fetch, until

INITIAL_GROUPS = '[groups.initial]\ntable = "t1"\nkey_column = "id"\nvalue = "row"\nttl = "1h"'
SETTINGS = [
    # The consistency checker would repair stale entries.
    "changes.checks_per_second=0",
    # Long enough that a busy machine causes no failure or fallback.
    "changes.wait=20s",
    "frontend.deadline=1m",
    "resp.deadline=1m",
    "node.miss_queue_timeout=25s",
    "origin.timeout=30s",
    "origin.connect_timeout=20s",
    "pipeline.ping_timeout=1m",
]


def groups_file(group, statements):
    options = 'ttl = "1h"\nfollow = true\nmax_staleness = "1h"\nnear_cache = true'
    header = f"[groups.{group}]\n{options}\n[groups.{group}.statements]\n"
    return header + "".join(f"{name} = {json.dumps(sql)}\n" for name, sql in statements.items())


def pipelined(client, commands):
    """Returns the replies and errors. A burst of misses can exceed the load slots, so those are repeated singly."""
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    replies = pipeline.execute(raise_on_error=False)
    for index, reply in enumerate(replies):
        if isinstance(reply, redis.ResponseError) and str(reply).startswith("OVERLOADED "):
            replies[index] = pipeline.execute_command(*commands[index]).execute(raise_on_error=False)[0]
    return replies


class Deployment:
    def __init__(self, supervisor, executable):
        self.supervisor, self.executable, self.gcache = supervisor, executable, None
        self.postgres = Postgres(supervisor, "--", "-c", "jit=off").start()
        connection = psycopg.connect(self.postgres.url, autocommit=True, prepare_threshold=None)
        self.database = supervisor.enter_context(connection)
        self.database.execute(Path(__file__).with_name("schema.sql").read_text())
        (supervisor.directory / "groups.toml").write_text(INITIAL_GROUPS)

    def start_gcache(self, *command, groups="groups.toml"):
        """Replaces the running gcache, whose queries would be attributed to the new one."""
        if self.gcache:
            self.supervisor.kill(self.gcache.name)
        settings = [*SETTINGS, f"changes.url={self.postgres.url_of('reader')}"]
        flags = ["--origin", self.postgres.url, f"--groups={groups}", *(f"--set={it}" for it in settings)]
        self.gcache = Gcache(self.supervisor, self.executable, *command, *flags).wait_ready()

    def publish(self, text):
        """Prepares the database for a groups file."""
        self.postgres.publish(self.executable, text, "postgres")

    def plan(self, group, statements):
        """Prepares the database for the statements, and returns their dependencies."""
        text = groups_file(group, statements)
        self.publish(text)
        # A plan omits them if no node responds within a second.
        planned = until("a node plans", lambda: self.gcache.control("group", "plan", "-", stdin=text)["statements"])
        return {it["statement"]: it["dependencies"] for it in planned}

    def serve(self, group, statements):
        """Makes this the only group, and returns its dependencies once every node follows it."""
        dependencies = self.plan(group, statements)
        self.gcache.control("group", "apply", "-", "--prune", "--unchecked", stdin=groups_file(group, statements))
        self.gcache.wait_ready()
        return dependencies

    def token(self):
        query = "SELECT left(pg_walfile_name(l), 8) || ':' || l FROM pg_current_wal_insert_lsn() l"
        return self.database.execute(query).fetchone()[0]

    def read(self, group, keys, after):
        """Yields the multi-get result of each key."""
        for start in range(0, len(keys), 500):
            body = json.dumps({"keys": keys[start : start + 500]}).encode()
            response = fetch(f"{self.gcache.http}/v1/{group}?format=text", data=body, headers={"Gcache-After": after})
            yield from json.loads(response)["results"]

    def counter(self, name, **labels):
        return int(sum(self.gcache.series(name, **labels)))
