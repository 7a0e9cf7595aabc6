"""Like invalidation.py, for statements that load slowly enough to be revalidated."""

import itertools
from collections import Counter
from random import Random

import workload
from generator import ARGUMENTS, Generator
from invalidation import compare, prepare
from model import is_invalidated
from workload import TYPED, VALUES, Statement

RANDOM_TRANSACTIONS = 60
RANDOM_STATEMENTS = 30
MAX_KEYS_PER_STATEMENT = 3
BATCH_READS = 12
MIN_KEPT = 50
SUMMARY = "{kept} of {invalidated} invalidated slow results revalidated, none stale"
# What follows `SELECT x.id FROM`, and the values of $1.
DIRECTED = {
    "t1 x WHERE a > $1 AND (b < 3 OR c IS NULL)": VALUES,
    "t1 x LEFT JOIN t2 y ON y.id = x.id WHERE x.id >= $1 AND y.d IS NULL": VALUES,
    "t1 x LEFT JOIN t3 y ON y.a = x.a AND x.b > $1 WHERE x.id > 0": VALUES,
    "t2 x JOIN t2 y ON y.a = x.a WHERE x.b > $1 AND y.d <= $1": VALUES,
    "(SELECT * FROM t4 ORDER BY id LIMIT 5) x WHERE e > $1": VALUES,
    "t3 x WHERE e > $1 AND NOT EXISTS (SELECT FROM t5 WHERE d > $1 AND c = x.c)": VALUES,
    "t5_high x (p, d, a, id) WHERE a > $1": VALUES,
    "t5 x WHERE a <> $1 AND d > 1": VALUES,
    "typed x WHERE amount::text LIKE $1": ["1._", "1"],
    "typed x WHERE label LIKE $1 AND code > ''": ["a%", "é%", "NULL"],
    "typed x WHERE nick IN ($1, 'B')": ["a", "A"],
    "typed x WHERE email IN ($1, 'B')": ["a", "A"],
    "typed x WHERE seen > $1 AND born < '2024-03-01'": TYPED["seen"],
}
# For each injected bug: a directed statement, the table whose filter is wrong, and whether that filter accepts a row.
BUGS = {
    "a filter on the nullable side of a join": (1, "t2", lambda row, _: row["d"] is None),
    "an ON filter on the preserved side of a join": (2, "t1", lambda row, it: exceeds(row["b"], it)),
    "the filter of only one occurrence": (3, "t2", lambda row, it: exceeds(row["b"], it)),
    "a filter below LIMIT": (4, "t4", lambda row, it: exceeds(row["e"], it)),
    "a filter without the column's collation": (10, "typed", lambda row, it: row["nick"] == it),
    "a filter without the column's type": (11, "typed", lambda row, it: row["email"] == it),
}
OLD_ROW = "testing only the new row"
# The first transactions, each an update of one row. They expose the bugs whatever the seed.
UPDATES = [
    *[("t1", "1", {"a": "4", "b": "1"}), ("t1", "1", {"a": "1"})],
    *[("t2", "8", {"d": "1"}), ("t2", "8", {"id": "9"})],
    *[("t2", "1", {"a": "1", "b": "4"}), ("t2", "2", {"a": "1", "b": "1", "d": "4"}), ("t2", "2", {"d": "1"})],
    *[("t4", "6", {"e": "4"}), ("t4", "1", {"e": "1"}), ("t4", "1", {"id": "9"})],
    *[("typed", "1", {"nick": None, "email": None}), ("typed", "1", {"nick": "b", "email": "b"})],
]


def exceeds(value, argument):
    return value is not None and int(value) > int(argument)


def statements(random):
    for source, values in DIRECTED.items():
        yield f"SELECT x.id FROM {source} ORDER BY 1", [(it,) for it in values]
    for _ in range(RANDOM_STATEMENTS):
        generated = Generator(random.getrandbits(64), has_filters=True)
        arguments = list(itertools.product(*(ARGUMENTS[it] for it in generated.parameters)))
        yield generated.sql, random.sample(arguments, min(len(arguments), MAX_KEYS_PER_STATEMENT))


def compare_all(site, group, listed, reads, after):
    """Few reads at a time, because gcache gives up attempts that wait for a connection."""
    batches = (reads[start : start + BATCH_READS] for start in range(0, len(reads), BATCH_READS))
    return [result for batch in batches for result in compare(site, group, listed, batch, after)]


def rows_of(table, images):
    """Converts the row images of workload.Writer. `None` if another table has changed too."""
    rows = [dict(image - {table}) for image in images if table in image]
    return rows if len(rows) == len(images) else None


def exposed_bugs(read, writer):
    """Yields the bugs with which this read would have kept its result, although that has changed."""
    name, *arguments = read.key.split("/")
    for bug, (index, table, accepts) in BUGS.items():
        rows = rows_of(table, writer.old + writer.new)
        if name == f"s{index}" and rows and not any(accepts(row, *arguments) for row in rows):
            yield bug
    rows = rows_of("t1", writer.new)
    if name == "s0" and rows is not None and not any(exceeds(row["a"], *arguments) for row in rows):
        yield OLD_ROW


def check(site, seed):
    """Returns the counts of SUMMARY, and for each bug the number of reads that expose it."""
    random, group, database = Random(seed), f"slow{seed}", site.database
    listed = {
        f"s{index}": Statement("slow", f"SELECT * FROM ({sql}) slow WHERE delay((SELECT 1))", {}, arguments)
        for index, (sql, arguments) in enumerate(statements(random))
    }
    writer = workload.Writer(random)
    database.execute(writer.populate())
    for table in "t1", "t2", "t3", "t4", "t5_low", "t5_high", "typed":
        database.execute(f"ALTER TABLE {table} REPLICA IDENTITY FULL")
    reads = list(prepare(site, group, listed))
    counts, results = Counter(), compare_all(site, group, listed, reads, "now")
    for update in [*UPDATES, *[None] * RANDOM_TRANSACTIONS]:
        database.execute(writer.only_update(*update) if update else writer.transaction())
        previous, results = results, compare_all(site, group, listed, reads, site.token())
        for read, old, new in zip(reads, previous, results, strict=True):
            counts["invalidated" if is_invalidated(read.versions, writer.old + writer.new) else "spared"] += 1
            counts.update(exposed_bugs(read, writer) if old != new else [])
    counts["kept"] = site.counter("gcache_frontend_statement_reads_total", group=group, result="hit") - counts["spared"]
    # Only a result that was kept can be stale.
    assert counts["kept"] >= MIN_KEPT, f"{group}: too few revalidations: {counts}"
    return counts
