"""Reads every key of a seed after each of its transactions, and compares the results with PostgreSQL's."""

import dataclasses
from collections import Counter
from random import Random

import workload
from model import COLUMN_BUGS, is_invalidated, overlooks, versions

TRANSACTIONS = 100
SUMMARY = "{random} random statements, {reads} reads, {hits} hits of {spared} possible, {changed} changes, none stale"
READER_QUERIES = r"""SELECT query FROM pg_stat_statements
    WHERE userid = 'reader'::regrole AND query ~ '(FROM|JOIN) \S*\m(t[1-5]|typed)\M'"""


@dataclasses.dataclass
class Read:
    name: str
    key: str
    execute: str
    versions: list[set]
    faulty_versions: dict[str, list[set]]  # By bug.


def prepare(site, group, statements):
    """Lists the statements in gcache, prepares them in PostgreSQL, and yields their reads."""
    site.database.execute("DEALLOCATE ALL; SET plan_cache_mode = force_generic_plan")
    for name, it in statements.items():
        rows = "concat('[', string_agg(row_to_json(result)::text, ','), ']')"
        site.database.execute(f"PREPARE {name} AS SELECT {rows} FROM ({it.sql}) result")
    mistaken = {f"{name}_{bug}": sql for name, it in statements.items() for bug, sql in it.mistaken.items()}
    dependencies = site.plan(group, mistaken) if mistaken else {}
    dependencies |= site.serve(group, {name: it.sql for name, it in statements.items()})
    for name, statement in statements.items():
        for arguments in statement.arguments:
            key = "/".join(it.replace("~", "~0").replace("/", "~1") for it in (name, *arguments))
            execute = f"EXECUTE {name}({', '.join(map(workload.literal, arguments))})".removesuffix("()")
            faulty = {bug: versions(dependencies[f"{name}_{bug}"], arguments) for bug in statement.mistaken}
            yield Read(name, key, execute, versions(dependencies[name], arguments), faulty)


def compare(site, group, statements, reads, after):
    """Returns PostgreSQL's results. gcache goes first, so that its reads race with the invalidations."""
    served = list(site.read(group, [it.key for it in reads], after))
    cursor = site.database.execute(";".join(it.execute for it in reads))
    expected = [it.fetchone()[0] for it in cursor.results()]
    for read, result, value in zip(reads, served, expected, strict=True):
        assert result.get("value") == value, f"{group}: {statements[read.name].sql}\n{read}\n{result}\nexpected {value}"
    return expected


def check(site, seed):
    """Returns the counts of SUMMARY, and by (bug, kind) the number of statements that expose the bug."""
    random, group, database = Random(seed), f"seed{seed}", site.database
    statements = {f"s{index}": it for index, it in enumerate(workload.statements(random))}
    writer = workload.Writer(random)
    database.execute(writer.populate())
    reads = list(prepare(site, group, statements))
    results = compare(site, group, statements, reads, "now")

    # A group starts with a reset and an analysis of its statements, which shows that both probes work.
    resets = site.counter("gcache_changes_resets_total", group=group)
    assert resets and database.execute(READER_QUERIES).fetchall()
    database.execute("SELECT pg_stat_statements_reset()")

    counts, exposed = Counter(it.kind for it in statements.values()), set()
    for _ in range(TRANSACTIONS):
        transaction = writer.transaction()
        database.execute(transaction)
        rows, after = writer.old + writer.new, "now" if random.random() < 0.25 else site.token()
        previous, results = results, compare(site, group, statements, reads, after)
        for read, old, new in zip(reads, previous, results, strict=True):
            if not is_invalidated(read.versions, rows):
                assert old == new, f"{group}: {statements[read.name].sql}\n{read}\nthe plan misses {transaction}"
                counts["spared"] += 1
            elif old != new:
                counts["changed"] += 1
                exposed |= {
                    (bug, read.name) for bug, it in read.faulty_versions.items() if not is_invalidated(it, rows)
                }
                sql = statements[read.name].sql
                exposed |= {(bug, read.name) for bug in COLUMN_BUGS if overlooks(bug, sql, writer.updated)}
                if not is_invalidated(read.versions, writer.new):
                    exposed.add(("old_row", read.name))

    assert site.counter("gcache_changes_resets_total", group=group) == resets, site.gcache.control("changes", "status")
    assert not (queries := database.execute(READER_QUERIES).fetchall()), f"the reader ran mapping queries: {queries}"
    counts["reads"] = len(reads) * (TRANSACTIONS + 1)
    counts["hits"] = site.counter("gcache_frontend_statement_reads_total", group=group, result="hit")
    # Only a hit can be stale. The margin is for reads that bypass the cache after a stall.
    assert counts["hits"] >= 0.9 * counts["spared"] > counts["reads"] / 2, f"{group}: too few hits: {counts}"
    return counts + Counter((bug, statements[name].kind) for bug, name in exposed)
