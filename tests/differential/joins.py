"""Like invalidation.py, for joins by unique keys, whose results outlast the changes of other rows."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

from invalidation import compare, prepare
from workload import Statement, literal

TRANSACTIONS = 120
# From this transaction on, rows can violate their foreign keys, as on a subscriber.
FIRST_VIOLATION = 80
RANDOM_STATEMENTS = 45
MIN_KEPT_SHARE = 0.08
SUMMARY = "{joined} reads of joins, {joins_kept} kept after an invalidation, none stale"

SCORES = [None, 1, 2, 3, 4]
FOLDERS = [1, 2, 3, 4]
IDS = list(range(1, 13))
DRAFTS = ["1", "01", "a", "A", "a ", "", "null", 'é"\\', "b", "c", "d", "e"]
# The values of each column, and the number of leading columns in the key.
TABLES = {
    "person": ({"id": IDS, "score": SCORES}, 1),
    "draft": ({"id": DRAFTS, "score": SCORES, "author": [None, *IDS]}, 1),
    "document": ({"id": IDS, "score": SCORES, "owner": IDS, "draft": [None, *DRAFTS], "parent": [None, *IDS]}, 1),
    "caption": ({"document": IDS, "folder": FOLDERS, "score": SCORES}, 2),
    "entry": ({"id": list(range(1, 25)), "folder": FOLDERS, "document": IDS, "draft": [None, *DRAFTS]}, 1),
}
FOREIGN_KEYS = [("entry", "document", "document"), ("document", "owner", "person")]
# By alias: the table, the alias that it needs, and the condition.
JOINS = {
    "d": ("document", "e", "d.id = e.document"),
    "r": ("draft", "e", "e.draft = r.id"),
    "c": ("caption", "e", "c.document = e.document AND c.folder = e.folder"),
    "n": ("entry", "e", "n.id = e.document"),
    "p": ("person", "d", "d.owner = p.id"),
    "s": ("draft", "d", "s.id = d.draft"),
    "u": ("document", "d", "u.id = d.parent"),
    "a": ("person", "r", "a.id = r.author"),
}

DRAFT = "e.id, e.draft AS ref, r.id AS key, r.score FROM entry e {} JOIN draft r ON r.id = e.draft"
LEFT, INNER, LIST = DRAFT.format("LEFT"), DRAFT.format("INNER"), "WHERE e.folder = $1 ORDER BY e.id"
DOCUMENT = "FROM entry e JOIN document d ON d.id = e.document"
# For each injected bug: a statement after SELECT, a table, and the output column in which it looks for that table's
# old and new keys. It keeps the result unless it finds one.
BUGS = {
    "ignoring the keys that a result only refers to": (f"{LEFT} {LIST}", "draft", "key"),
    "ignoring a missing match without its foreign key": (
        f"{LEFT} {LIST}".replace("e.draft AS ref, ", ""),
        "draft",
        "key",
    ),
    "ignoring an insert that gives a row its match": (f"{INNER} {LIST}", "draft", "ref"),
    "ignoring a delete before OFFSET": (f"{INNER} ORDER BY e.id LIMIT 1 OFFSET $1", "draft", "ref"),
    "ignoring a filter on a joined table": (f"{LEFT} WHERE r.score = $1 ORDER BY e.id", "draft", "ref"),
    "ignoring a filter in an inner join": (f"{INNER} AND r.score = $1 ORDER BY e.id", "draft", "ref"),
    "ignoring the order by a joined column": (f"{LEFT} ORDER BY 4, 1 LIMIT $1", "draft", "ref"),
    "ignoring a window": (
        f"sum(r.score) OVER (), {LEFT} ORDER BY e.id LIMIT $1",
        "draft",
        "ref",
    ),
    "ignoring an aggregate": (
        "e.folder, min(r.id) AS key, sum(r.score) FROM entry e LEFT JOIN draft r ON r.id = e.draft "
        "WHERE e.folder = $1 GROUP BY 1",
        "draft",
        "key",
    ),
    "ignoring a set-returning function": (f"generate_series(3, r.score), {LEFT} {LIST}, 1", "draft", "ref"),
    "ignoring rows that DISTINCT merges before OFFSET": (
        "DISTINCT e.folder, r.id AS key FROM entry e LEFT JOIN draft r ON r.id = e.draft "
        "ORDER BY 1, 2 LIMIT 1 OFFSET $1 * 3",
        "draft",
        "key",
    ),
    "ignoring the middle of a chain of inner joins": (
        f"e.id, d.id AS key, s.id AS last {DOCUMENT} JOIN draft s ON s.id = d.draft {LIST}",
        "document",
        "key",
    ),
    "trusting a foreign key": (
        f"e.id, d.id AS middle, p.id AS key {DOCUMENT} JOIN person p ON p.id = d.owner {LIST}",
        "person",
        "key",
    ),
    "ignoring an update that moves a row into a result": (f"e.id AS row, {LEFT} {LIST}", "entry", "row"),
    "ignoring the old key of an update": (f"{LEFT} {LIST}", "draft", "ref"),
    "ignoring the new key of an update": (f"{LEFT} {LIST}", "draft", "ref"),
}
# These expose no bug, but must stay correct.
OTHERS = [
    f"{LEFT} ORDER BY 5, 1 LIMIT $1".replace("score", "score, r"),
    f"DISTINCT e.document, d.* {DOCUMENT} WHERE e.folder = $1 ORDER BY 1 LIMIT 3",
    "* FROM document x LEFT JOIN document u ON u.id = x.parent WHERE x.owner = $1 ORDER BY x.id",
    "* FROM document x LEFT JOIN person p ON p.id = x.owner WHERE x.score >= $1 ORDER BY x.parent, 1 LIMIT 3 OFFSET 1",
    "* FROM (SELECT * FROM entry ORDER BY id LIMIT $1) e LEFT JOIN draft r ON r.id = e.draft ORDER BY 1",
    f"e.id, d.id, (SELECT count(*) FROM person WHERE score = d.score) AS n {DOCUMENT} {LIST}",
]


def generate(random):
    """A list with two to four joins. Some have a clause that rules a lookup out."""
    tables, source = {"e": "entry"}, "entry e"
    for _ in range(random.randint(2, 4)):
        alias = random.choice([it for it, (_, needed, _) in JOINS.items() if needed in tables and it not in tables])
        tables[alias], _, condition = JOINS[alias]
        kind = random.choice(["INNER", "", "LEFT"] if alias in "dp" else ["INNER", "LEFT", "LEFT", "LEFT OUTER"])
        other = f" AND {alias}.{list(TABLES[tables[alias]][0])[1]} > 1" * (random.random() < 0.15)
        source += f" {kind} JOIN {tables[alias]} {alias} ON {condition}{other}"
    columns = [f"{alias}.{name}" for alias, table in tables.items() for name in TABLES[table][0]]
    selected = columns if random.random() < 0.6 else random.sample(columns, len(columns) // 2)
    where = random.choice(["e.folder = $1", "e.folder = $1", "e.id BETWEEN $1 * 4 AND $1 * 4 + 3", "e.id > $1"])
    where += f" AND {random.choice(columns)} IS NOT NULL" * (random.random() < 0.15)
    order = random.choice(["", "", "", "", f"{random.choice(columns)}, ", f"{random.randint(1, len(selected))}, "])
    page = random.choice(["", "", "LIMIT 3", "LIMIT 2 OFFSET 2"])
    return f"{', '.join(selected)} FROM {source} WHERE {where} ORDER BY {order}e.id {page}"


class Writer:
    """Generates changes of single rows. `changes` has the table and the old and new row of each."""

    def __init__(self, random):
        self.random, self.rows, self.changes = random, {table: {} for table in TABLES}, []

    def populate(self):
        inserts = []
        for table in TABLES:
            while len(self.rows[table]) < (18 if table in ("entry", "caption") else 9):
                inserts += [self.change(table, keeps_constraints=True, may_replace=False)]
        return "; ".join([*(f"DELETE FROM {it}" for it in TABLES), *inserts, f"ANALYZE {', '.join(TABLES)}"])

    def directed(self, number):
        """Yields the changes that fit this transaction. They expose the bugs that random ones rarely do."""
        people, drafts, documents, entries = (self.rows[it] for it in ("person", "draft", "document", "entry"))
        listed = [documents[key] for it in entries.values() if (key := (it["document"],)) in documents]
        referred = {it["draft"] for it in entries.values()}
        match number % 12:
            case 0 if number >= FIRST_VIOLATION:
                yield from (("person", people[key], None) for it in listed if (key := (it["owner"],)) in people)
            case 2:
                missing = [it["owner"] for it in listed if (it["owner"],) not in people]
                yield from (("person", None, {"id": it, "score": 1}) for it in missing)
            case 4 | 6:
                for old in drafts.values():
                    free = [it for it in DRAFTS if (it,) not in drafts and (it in referred) != (old["id"] in referred)]
                    yield from (
                        ("draft", old, old | {"id": it}) for it in free if (it in referred) == (number % 12 == 6)
                    )
            case 8:
                unmatched = [it for it in listed if (it["draft"],) not in drafts]
                yield from (("document", it, it | {"draft": key}) for it in unmatched for (key,) in drafts)

    def transaction(self, number):
        if change := next(self.directed(number), None):
            return self.apply(*change)
        tables = self.random.choices(list(TABLES), [3, 6, 4, 1, 2], k=self.random.choice([1, 1, 1, 1, 2, 3]))
        return "; ".join(self.change(it, keeps_constraints=number < FIRST_VIOLATION) for it in tables)

    def change(self, table, *, keeps_constraints, may_replace=True):
        random, rows, (columns, width) = self.random, self.rows[table], TABLES[table]
        while True:
            new = {name: random.choice(values) for name, values in columns.items()}
            key = tuple(new.values())[:width]
            old = rows.get(key)
            if old and random.random() < 0.2:
                new = None
            elif old:
                names = random.sample(list(columns), random.choice([1, 1, 2]))
                new = old | {name: random.choice(columns[name]) for name in names}
            changed = {it: row for it, row in rows.items() if it != key}
            changed |= {tuple(new.values())[:width]: new} if new else {}
            is_possible = new != old and len(changed) == len(rows) - bool(old) + bool(new) and (may_replace or not old)
            if is_possible and not (keeps_constraints and violates(self.rows | {table: changed})):
                return self.apply(table, old, new)

    def apply(self, table, old, new):
        """Returns the SQL of a change."""
        rows, (columns, width) = self.rows[table], TABLES[table]
        self.changes.append((table, old, new))
        if old:
            del rows[tuple(old.values())[:width]]
            where = " AND ".join(f"{name} = {literal(str(old[name]))}" for name in list(columns)[:width])
        if not new:
            return f"DELETE FROM {table} WHERE {where}"
        rows[tuple(new.values())[:width]] = new
        values = ", ".join(literal(None if it is None else str(it)) for it in new.values())
        if not old:
            return f"INSERT INTO {table} VALUES ({values})"
        return f"UPDATE {table} SET ({', '.join(columns)}) = ({values}) WHERE {where}"


def violates(rows):
    return any((row[name],) not in rows[target] for table, name, target in FOREIGN_KEYS for row in rows[table].values())


def keeps(bug, result, changes):
    """Whether a cache with this bug would keep the result."""
    _, table, column = BUGS[bug]
    found = {row[column] for row in json.loads(result)}
    for changed, old, new in changes:
        versions = (
            [new] if old and new and "old key" in bug else [old] if old and new and "new key" in bug else [old, new]
        )
        if changed != table or any(it["id"] in found for it in versions if it):
            return False
    return True


def check(site, seed):
    """Returns the counts of SUMMARY, and for each bug the number of reads that expose it."""
    random, group, database = Random(seed), f"joins{seed}", site.database
    texts = [it[0] for it in BUGS.values()] + OTHERS + [generate(random) for _ in range(RANDOM_STATEMENTS)]
    arguments, bugs = [(str(it),) for it in FOLDERS], {f"s{index}": it for index, it in enumerate(BUGS)}
    listed = {f"s{index}": Statement("join", f"SELECT {it}", {}, arguments) for index, it in enumerate(texts)}
    writer = Writer(random)
    database.execute("SET session_replication_role = replica")
    database.execute(writer.populate())
    for table in TABLES:
        identity = random.choice(["DEFAULT", "FULL"])
        database.execute(f"ALTER TABLE {table} REPLICA IDENTITY {identity}")
    reads = list(prepare(site, group, listed))
    counts, results = Counter(joined=len(reads)), compare(site, group, listed, reads, "now")
    with ThreadPoolExecutor(1) as pool:
        for number in range(TRANSACTIONS):
            writer.changes.clear()
            database.execute(writer.transaction(number))
            if number % 4 == 3:
                # A commit during the loads and revalidations.
                racing = pool.submit(list, site.read(group, [it.key for it in reads], site.token()))
                database.execute(f"SELECT pg_sleep({random.random() * 0.02}); {writer.transaction(number)}")
                racing.result()
            previous, results = results, compare(site, group, listed, reads, site.token())
            counts["joined"] += len(reads)
            for read, old, new in zip(reads, previous, results, strict=True):
                if old != new and read.name in bugs and keeps(bugs[read.name], old, writer.changes):
                    counts[bugs[read.name]] += 1
    database.execute("RESET session_replication_role")
    counts["joins_kept"] = site.counter("gcache_changes_revalidations_total", group=group, result="hit")
    # Only a result that was kept can be stale.
    assert counts["joins_kept"] >= MIN_KEPT_SHARE * counts["joined"], f"{group}: too few revalidations: {counts}"
    return counts
