"""Checks that a learned statement means what the application's text means, under custom and generic plans."""

import json
from collections import Counter
from random import Random

import expressions
import learning
import redis
from deployment import Deployment
from expressions import BALLAST, COLUMNS, DELAY, FILTERS, TABLES, Read
from spellings import query
from testkit import HOST

ROWS = 12
# The reloads under each plan_cache_mode. gcache prepares a statement after 16 loads, and PostgreSQL considers a generic
# plan after 5 more on one connection. A forced generic plan also applies to an unprepared load, which never reuses it.
RELOADS = {"auto": 25, "force_generic_plan": 4}
IS_GENERIC = Read("probe", "SELECT count(DISTINCT unique_value($1)) > 1 FROM ballast")
LAST_OFFER = Read("probe", "SELECT count(*) FROM ballast")
GENERIC_PLANS = (
    "SELECT count(*) FROM pg_stat_statements WHERE query ~ 'FROM orders' AND query ~ '[$]' AND calls > plans"
)
MIN_GENERIC_PLANS = 10
# Different reads of each kind that must be served. gcache may refuse the other repeats and whole rows.
MIN_SERVED = {"repeat": 15, "whole row": 5}


class Run:
    """The reads of one gcache process."""

    def __init__(self, site: Deployment, client: redis.Redis, seed: int) -> None:
        self.site, self.client, self.random = site, client, Random(seed)
        self.repeats, self.whole_rows = expressions.repeats(seed), expressions.whole_rows()
        self.filters, self.searches = expressions.filters(), expressions.searches()
        self.served: set[Read] = set()
        self.wrong: dict[Read, str] = {}

    def compare(self, reads: list[Read]) -> int:
        """Returns the number of hits. The reads are sequential, so that their loads reuse a connection."""
        hits, options = 0, ["AFTER", self.site.token(), "STATUS", "ARGS"]
        for read in reads:
            reply = self.client.execute_command("GCACHE.QUERY", "learning", read.sql, *options, *read.arguments)
            if reply and reply[0]:
                self.served.add(read)
                hits += b"; hit" in reply[1]
                expected = query(self.site.database, read.sql.replace(DELAY, "true"), read.arguments)
                if json.loads(reply[0]) != expected:
                    self.wrong.setdefault(read, f"{read.sql}\n  gcache: {reply}\n  PostgreSQL: {expected}")
        return hits

    def cache(self, reads: list[Read]) -> None:
        self.site.supervisor.until(f"each {reads[0].kind} is a hit", lambda: self.compare(reads) == len(reads))

    def assert_first_plan(self, *, is_generic: bool) -> None:
        """Checks the kind of plan with which gcache loads a statement that it has not prepared."""
        command = ["GCACHE.QUERY", "learning", IS_GENERIC.sql, "ARGS", *IS_GENERIC.arguments]
        reply = self.site.supervisor.until("the probe is served", lambda: self.client.execute_command(*command))
        assert json.loads(reply)["rows"] == [["t" if is_generic else "f"]], f"the wrong kind of plan: {reply}"

    def replace_rows(self, table: str) -> None:
        rows = (f"({key}, {', '.join(map(self.random.choice, COLUMNS.values()))})" for key in range(ROWS))
        self.site.database.execute(f"DELETE FROM {table}; INSERT INTO {table} VALUES {', '.join(rows)}")

    def learn(self) -> None:
        for table in TABLES:
            self.replace_rows(table)
        self.compare(2 * (self.repeats + self.whole_rows + self.searches))
        for reads in self.filters, self.searches, [LAST_OFFER]:
            self.cache(reads)

    def reload(self, count: int) -> None:
        for _ in range(count):
            self.replace_rows("orders")
            self.compare(self.repeats)

    def update_columns(self) -> None:
        """Gives each column of one row each of its values."""
        reads = self.whole_rows + self.filters + self.searches
        self.compare(reads)
        for column, values in COLUMNS.items():
            for value in values:
                updates = (f"UPDATE {table} SET {column.split()[0]} = {value} WHERE id = 1" for table in TABLES)
                self.site.database.execute(";".join(updates))
                self.compare(reads)

    def until_kept(self, write: str, reads: list[Read], metric: str, **labels: str) -> None:
        """Repeats a write until a result outlasts it, and the metric shows why."""
        self.cache(reads)
        before = self.site.counter(metric, **labels)

        def is_kept() -> bool:
            self.site.database.execute(write)
            return bool(self.compare(reads) and self.site.counter(metric, **labels) > before)

        self.site.supervisor.until(f"{metric} rises", is_kept)

    def assert_invalidation_paths(self) -> None:
        self.until_kept("UPDATE listings SET views = views + 1", self.filters, "gcache_changes_ignored_updates_total")
        unmatched_row = "INSERT INTO articles (id) SELECT max(id) + 1 FROM articles"
        self.until_kept(unmatched_row, self.searches, "gcache_changes_revalidations_total", result="hit")

        before = self.site.counter("gcache_changes_keys_total")
        self.site.database.execute(f"INSERT INTO listings VALUES (-1, {', '.join(it[0] for it in COLUMNS.values())})")
        self.cache(self.filters)
        keys = self.site.counter("gcache_changes_keys_total") - before
        assert 0 < keys < 2 ** len(FILTERS) - 1, f"the filters share no dependencies: a row invalidated {keys} keys"

    def assert_right(self) -> None:
        assert not self.wrong, "\n".join([f"{len(self.wrong)} reads had a wrong result:", *self.wrong.values()])


def prepare(site: Deployment) -> None:
    site.database.execute(BALLAST)
    for table in TABLES:
        site.database.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, {', '.join(COLUMNS)})")
        site.database.execute(f"ALTER TABLE {table} REPLICA IDENTITY FULL; ANALYZE {table}")
    groups = learning.groups_file([*TABLES, "ballast"]) + f'statements.is_generic = "{IS_GENERIC.sql}"\n'
    (site.supervisor.directory / "generalization.toml").write_text(groups)
    site.publish(groups)


def check(site: Deployment, seed: int) -> None:
    """Replaces gcache. The second process has the statements that the first has learned."""
    prepare(site)
    site.database.execute("RESET TimeZone; ALTER ROLE postgres SET pg_stat_statements.track_planning = on")
    site.database.execute("SET pg_stat_statements.track_planning = on; SET plan_cache_mode = force_custom_plan")
    for mode, reloads in RELOADS.items():
        site.database.execute(f"ALTER ROLE postgres SET plan_cache_mode = {mode}")
        site.start_gcache("serve", "--data-dir=generalization", groups="generalization.toml")
        with redis.Redis(HOST, site.gcache.resp_port, password=learning.TOKEN, protocol=2, socket_timeout=None) as link:
            run = Run(site, link, seed)
            run.assert_first_plan(is_generic=mode != "auto")
            run.learn()
            site.database.execute("SELECT pg_stat_statements_reset()")
            run.reload(reloads)
            [generic] = site.database.execute(GENERIC_PLANS).fetchone()
            run.update_columns()
            run.assert_right()
            run.assert_invalidation_paths()
            run.assert_right()
        served = Counter(it.kind for it in run.served)
        assert served >= Counter(MIN_SERVED), f"too few reads were served: {served}"
        assert mode != "auto" or generic >= MIN_GENERIC_PLANS, f"only {generic} statements reused a generic plan"
        plans = f"{generic} generic plans reused" if mode == "auto" else "generic plans from the first load"
        print(f"generalization, {mode}: {dict(served)} served as by PostgreSQL, {plans}", flush=True)
