"""The statements, arguments and transactions of a seed."""

import dataclasses
import itertools
import re

from generator import ARGUMENTS, TABLES, VALUES, Generator
from model import BUGS

RANDOM_STATEMENTS = 100
MAX_KEYS_PER_STATEMENT = 10
IDS = [str(it) for it in range(1, 11)]
# Values are in PostgreSQL's output format, which is what the change stream has.
TYPED = {
    "amount": ["1", "1.0", "1.00", "2"],
    "digits": ["1", "01", "+2", " 3"],
    "label": ["a", "A", "a ", "", "é/~1", "NULL"],
    "code": ["a  ", "A  ", "   "],
    "email": ["a", "A", "b"],
    "nick": ["a", "A", "b"],
    "token": [f"{it * 8}-0000-0000-0000-000000000000" for it in "0ab"],
    "born": ["2024-02-29", "0099-01-01", "2024-03-01"],
    "seen": ["2024-02-29 00:00:00", "2024-02-29 12:00:00", "2024-03-01 00:00:00"],
}
COLUMNS = {table: dict.fromkeys(names.split()[1:], VALUES) for table, names in TABLES.items()} | {"typed": TYPED}

# `[bug|text|mistaken]` marks where a derivation with that bug would read another text.
MISTAKE = re.compile(r"\[(\w+)\|(.*?)\|(.*?)\]")
# What follows `SELECT x.* FROM`, and the values of $1. These are rare or impossible among random statements.
DIRECTED = {
    "(SELECT * FROM t1 ORDER BY b, id [limit|LIMIT 3|]) x WHERE a = $1": VALUES,
    "(SELECT [distinct_on|DISTINCT ON (b)|] * FROM t2 ORDER BY b, id) x WHERE a = $1": VALUES,
    "(SELECT id, a, [window|rank() OVER (ORDER BY c)|0] AS n FROM t3) x WHERE a = $1": VALUES,
    "t1 x WHERE NOT EXISTS (SELECT FROM t4 WHERE d = c AND a = $1) [enclosing||AND a = $1]": VALUES,
    "t1 x [outer_join|LEFT|] JOIN t2 y ON y.a = x.a AND y.a = $1 WHERE y.id IS NULL": VALUES,
    "t1 x WHERE a = $1 AND b IS DISTINCT FROM c [or|OR|AND] c = 1": VALUES,
    "ONLY t4 x WHERE [not|NOT|] d = $1": VALUES,
    "t2 x LEFT JOIN (t3 y JOIN t4 z ON z.e = y.a AND y.a = $1) ON y.a = x.a": VALUES,
    "[numeric||as_text.]typed x WHERE amount = $1": TYPED["amount"],
    "typed x WHERE id = $1::numeric": TYPED["amount"],
    "typed x JOIN t1 ON amount = a WHERE a = $1": VALUES,
    "typed x WHERE digits[cast|::int|] = $1": VALUES,
    "typed x WHERE id = $1::text::int": TYPED["digits"],
    "typed x WHERE label = $1": TYPED["label"],
    "typed x WHERE label = $1::varchar(1)": ["ab", "A"],
    "typed x WHERE label = $1 COLLATE caseless": ["a", "A"],
    "[char||as_text.]typed x WHERE code = $1": ["a", "A ", ""],
    "typed x JOIN typed y ON x.code = y.label WHERE y.label = $1": ["a", "A", ""],
    "[citext||as_text.]typed x WHERE email = $1": ["a", "B"],
    "[collation||as_text.]typed x WHERE nick = $1": ["a", "B"],
    "typed x WHERE token = $1": TYPED["token"],
    "typed x WHERE born = $1": TYPED["born"],
    "typed x WHERE born = $1::timestamp": TYPED["seen"],
    "typed x WHERE seen = $1::date": TYPED["born"],
    "typed x WHERE seen::date = $1": TYPED["born"],
}
# Each reads few columns, some of them in places that are easy to overlook.
PROJECTIONS = [
    "count(*) FROM t1 WHERE a = $1",
    "count(*) FROM t5 WHERE a = $1 AND d > 2",
    "id FROM t1 WHERE a = $1 ORDER BY b, id",
    "count(*) FILTER (WHERE c > 2) FROM t3 WHERE a = $1",
    "count(*) FROM t1 JOIN t2 USING (b) WHERE t1.a = $1",
    "count(*) FROM t1 NATURAL JOIN (SELECT 2 AS c) s WHERE a = $1",
    "count(*) FROM t1 x (id, a, p, q) WHERE a = $1 AND q > 2",
    "count(*) FROM t2 x WHERE a = $1 AND x IS NOT NULL",
    "count(*) FROM swapped WHERE a = $1",
    "x::text FROM t4 x WHERE d = $1 ORDER BY 1",
    "id, amount::text FROM typed WHERE id <> $1 ORDER BY 1",
]


@dataclasses.dataclass
class Statement:
    kind: str
    sql: str
    mistaken: dict[str, str]  # By bug.
    arguments: list[tuple[str, ...]]


def statements(random):
    for _ in range(RANDOM_STATEMENTS):
        seed = random.getrandbits(64)
        generated = Generator(seed)
        arguments = list(itertools.product(*(ARGUMENTS[it] for it in generated.parameters)))
        random.shuffle(arguments)
        mistaken = {bug: sql for bug in BUGS if (sql := Generator(seed, bug).sql) != generated.sql}
        yield Statement("random", generated.sql, mistaken, arguments[:MAX_KEYS_PER_STATEMENT])
    for source, values in DIRECTED.items():
        text = f"SELECT x.* FROM {source} ORDER BY 1"
        mistaken = {it[1]: MISTAKE.sub(r"\3", text) for it in MISTAKE.finditer(text)}
        yield Statement("directed", MISTAKE.sub(r"\2", text), mistaken, [(it,) for it in values])
    for text in PROJECTIONS:
        yield Statement("directed", f"SELECT {text}", {}, [(it,) for it in VALUES])


def literal(text):
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


def update(table, key, values):
    return f"UPDATE {table} SET {', '.join(f'{name} = {literal(it)}' for name, it in values.items())} WHERE id = {key}"


class Writer:
    """Generates transactions. `old` and `new` have the row images of the last one, in the form of model.py."""

    def __init__(self, random):
        self.random, self.rows = random, {table: {} for table in COLUMNS}
        self.old, self.new = [], []
        # The columns that it changed, unless it inserted or deleted a row.
        self.updated = None

    def populate(self):
        inserts = [self.change(table, key) for table in COLUMNS for key in IDS[:8]]
        return "; ".join([*(f"DELETE FROM {table}" for table in COLUMNS), *inserts, f"ANALYZE {', '.join(COLUMNS)}"])

    def transaction(self):
        # Most are small, because one row's invalidation can hide that another's is missing.
        self.old, self.new, self.updated = [], [], set()
        tables = self.random.choices(list(COLUMNS), k=self.random.choice([1, 1, 1, 1, 1, 2, 2, 4]))
        return "; ".join(self.change(table, self.random.choice(IDS)) for table in tables)

    def only_update(self, table, key, values):
        old = self.rows[table].pop(key)
        new = self.rows[table][values.get("id", key)] = old | values
        self.old, self.new, self.updated = [{table, *old.items()}], [{table, *new.items()}], set(values)
        return update(table, key, values)

    def change(self, table, key):
        random, rows = self.random, self.rows[table]
        values = {name: random.choice([None, *choices, *choices]) for name, choices in COLUMNS[table].items()}
        if old := rows.pop(key, None):
            self.old.append({table, *old.items()})
            if random.random() < 0.25:
                self.updated = None
                return f"DELETE FROM {table} WHERE id = {key}"
            values["id"] = random.choice([it for it in IDS if it not in rows])
            values = dict(random.sample(list(values.items()), random.randint(1, 3)))
            new, sql = old | values, update(table, key, values)
            if self.updated is not None:
                self.updated |= {name for name in values if old[name] != new[name]}
        else:
            new, self.updated = {"id": key} | values, None
            sql = f"INSERT INTO {table} VALUES ({', '.join(map(literal, new.values()))})"
        rows[new["id"]] = new
        self.new.append({table, *new.items()})
        return sql
