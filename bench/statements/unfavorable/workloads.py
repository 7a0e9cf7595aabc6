"""Each workload's data, reads and event. A read depends only on its number, so both sides do the same work."""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from django.apps import apps
from django.db.models import F, Max

READS_PER_REQUEST = 50
HOT_ROWS = 200
LABELS = 200
# In a random order that does not repeat within a run.
HOT_KEYS = Random(1).choices(range(1, HOT_ROWS + 1), k=100_003)


class Workload(NamedTuple):
    description: str
    read: Callable[[int], Any]
    rows: int = 200_000
    owners: int = 40_000
    body: str = "md5(n::text)"
    has_writes: bool = False
    # SQL that another connection runs during the measurement.
    event: str = ""
    freezes: bool = False

    def schema(self) -> str:
        return f"""
            CREATE TABLE owners (id int PRIMARY KEY);
            CREATE TABLE labels (id int PRIMARY KEY, text text NOT NULL);
            CREATE TABLE items (id int, owner_id int NOT NULL, views int NOT NULL, body text NOT NULL);
            INSERT INTO owners SELECT generate_series(1, {self.owners});
            INSERT INTO labels SELECT n, md5(n::text) FROM generate_series(1, {LABELS}) n;
            INSERT INTO items SELECT n, 1 + n % {self.owners}, 0, {self.body} FROM generate_series(1, {self.rows}) n;
            ALTER TABLE items ADD PRIMARY KEY (id);
            CREATE INDEX ON items (owner_id);
            VACUUM ANALYZE owners, labels, items"""


def items(**conditions: object) -> Any:
    return apps.get_model("unfavorable.Item").objects.filter(**conditions)


def hot(number: int) -> int:
    return HOT_KEYS[number % len(HOT_KEYS)]


def count_view(key: int) -> None:
    items(id=key).update(views=F("views") + 1)


def label(key: int) -> Any:
    return list(apps.get_model("unfavorable.Label").objects.filter(id=key).values_list())


def by_key(key: int) -> object:
    return list(items(id=key).values_list())


def by_owner(owner: int) -> object:
    return list(items(owner=owner).order_by("id").values_list("id"))


def repeated(number: int) -> object:
    """Omits the column that events change, because they commit at a different request on each side."""
    return by_owner(hot(number)) if number % 2 else list(items(id=hot(number)).values_list("id", "body"))


def alternating(number: int) -> object:
    return by_key(number // 2) if number % 2 else list(items(id=hot(number)).values_list("body"))


def written(number: int) -> object:
    count_view(hot(number))
    return by_key(hot(number))


def slow(number: int) -> object:
    if number % READS_PER_REQUEST:
        return by_key(number)
    count_view(hot(number))
    return items(owner__item__views__gte=F("views")).count()


def large(rows: int) -> Workload:
    def read(number: int) -> object:
        return list(items(id__lte=rows + number % 10).order_by("id").values_list())

    return Workload(f"Ten results of {rows:,} rows of 1 kB, in turn", read, 10_000, 20, "repeat(md5(n::text), 31)")


def skewed(number: int) -> object:
    is_large = number < READS_PER_REQUEST or number % 10 == 0
    return items(owner=1 + hot(number) % 20 if is_large else number).aggregate(Max("id"))


def toasted(number: int) -> object:
    if number % 10 == 0:
        count_view(hot(number))
    return by_owner(1 + hot(number) % 20) if number % 2 else by_key(hot(number))


WORKLOADS = {
    "unique": Workload("Primary-key reads whose arguments never repeat", by_key),
    "alternating": Workload(f"Such reads alternate with another statement's, of {HOT_ROWS} rows", alternating),
    "written": Workload("An update of the row precedes each primary-key read", written, 10_000, 20, has_writes=True),
    "slow": Workload(
        "An update, a slow self-join that it invalidates, and 49 unique reads", slow, 20_000, 20, has_writes=True
    ),
    "2mb": large(2000),
    "9mb": large(9000),
    "skewed": Workload(
        "`max(id)` by owner. Twenty owners have all 500,000 rows, the first request and a tenth of later reads; "
        "other owners never repeat",
        skewed,
        rows=500_000,
        owners=20,
    ),
    "toast": Workload(
        f"{HOT_ROWS} rows with 51 kB in TOAST, read by key and listed by owner. A request updates five counters",
        toasted,
        rows=HOT_ROWS,
        owners=20,
        body="(SELECT string_agg(md5(n || '.' || part), '') FROM generate_series(1, 1600) part)",
        has_writes=True,
    ),
    "bulk": Workload(
        f"Reads of {HOT_ROWS} keys and {HOT_ROWS} owners, while one statement updates the table's million rows",
        repeated,
        rows=1_000_000,
        has_writes=True,
        event="UPDATE items SET views = views + 1",
    ),
    "migration": Workload(
        "Repeated reads, while a transaction locks their table for 2 s and then rewrites its 200,000 rows",
        repeated,
        has_writes=True,
        event="BEGIN; LOCK items; SELECT pg_sleep(2); ALTER TABLE items ALTER views TYPE bigint; COMMIT",
    ),
    "frozen": Workload("Repeated reads, while gcache is stopped by SIGSTOP", repeated, freezes=True),
}
