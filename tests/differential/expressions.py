"""The statements of generalization.py, and their tables."""

import dataclasses
import itertools

# The values of each column besides `id`. No statement names `views`.
COLUMNS = {
    "status text": ["'new'", "'paid'", "'it''s'", "NULL"],
    "shop int": ["1", "2", "NULL"],
    "region smallint": ["1", "2"],
    "customer bigint": ["1", "2"],
    "day date": ["'2024-01-01'", "'2024-02-29'"],
    "total numeric": ["-1", "1.5", "1.50", "2", "10"],
    "weight real": ["0.1", "0.5", "2"],
    "views int": ["1", "2", "3"],
}
# An expression of a column, and two spellings of its literal.
EXPRESSIONS = [
    ("status", "CASE WHEN status <> {} THEN 1 ELSE 0 END", "'new'", "'paid'"),
    ("status", "coalesce(status LIKE {}, true)", "'n%'", "'%''%'"),
    ("status", "(status IN ({})) IS TRUE", "'new', 'paid'", "'paid', 'new'"),
    ("status", "coalesce(status = {}, true)", "$1", "'new'"),
    ("shop", "coalesce(shop > {}, true)", "1", "01"),
    ("shop", "(shop NOT IN ({})) IS TRUE", "1", "1, 2"),
    ("shop", "coalesce(shop = {}, false)", "'1'", "1"),
    ("shop", "coalesce(shop / {}, 0)", "2", "2.0"),
    ("total", "CASE WHEN total BETWEEN {} AND 2 THEN 1 ELSE 0 END", "1.5", "1.50"),
    ("total", "(total >= {}) IS TRUE", "-1", "1e1"),
    ("weight", "(weight = {}) IS TRUE", "0.1", "'0.1'"),
    ("day", "(day < {}::date) IS TRUE", "'2024-02-01'", "'2024-2-1'"),
]
# PostgreSQL matches the expressions {a} and {b} by their text, and {c} is their column.
REPEATS = [
    "SELECT {a}, sum(id) FROM orders GROUP BY {b} ORDER BY 1",
    "SELECT {a}, sum(id) FROM orders GROUP BY {b}, {c} ORDER BY 1, 2",
    "SELECT {a}, sum(id) FROM orders GROUP BY ROLLUP({b}, {c}) ORDER BY 1, 2",
    "SELECT {a}, sum(id) FROM orders GROUP BY CUBE({b}, {c}) ORDER BY 1, 2",
    "SELECT {a}, sum(id) FROM orders GROUP BY GROUPING SETS (({b}), ({c}), ()) ORDER BY 1, 2",
    "SELECT {a}, sum(id) FROM orders GROUP BY {b}, ROLLUP({c}) ORDER BY 1, 2",
    "SELECT {a}, {b}, sum(id) FROM orders GROUP BY ROLLUP(1, {c}) ORDER BY 1, 2, 3",
    "SELECT {a} AS x, sum(id) FROM orders GROUP BY ROLLUP(x, {c}) ORDER BY {b}, 2, 1",
    "SELECT sum(id) FROM orders GROUP BY ROLLUP({a}, {c}) HAVING ({b}) IS NULL OR count(*) = 0 ORDER BY 1",
    "SELECT sum(id) FROM orders GROUP BY DISTINCT ROLLUP({a}), ROLLUP({b}) ORDER BY 1",
    "SELECT GROUPING({a}), sum(id) FROM orders GROUP BY ROLLUP({b}, {c}) ORDER BY 1, 2",
    "SELECT x, n FROM (SELECT {a} AS x, sum(id) AS n FROM orders GROUP BY CUBE({b}, {c})) o ORDER BY 1, 2",
    "SELECT x, y, sum(id) FROM (SELECT {a} AS x, {b} AS y, id FROM orders) o GROUP BY ROLLUP(x, y) ORDER BY 1, 2, 3",
    "SELECT DISTINCT {a} FROM orders ORDER BY {b}",
    "SELECT DISTINCT ON ({a}) id FROM orders ORDER BY {b}, id",
    "SELECT {a}, id FROM orders ORDER BY {b} DESC, id LIMIT 5",
    "SELECT rank() OVER (ORDER BY {a}), sum(id) OVER (PARTITION BY {b} ORDER BY id) FROM orders ORDER BY id",
    "SELECT array_agg({a} ORDER BY {b}, id) FROM orders",
    "SELECT array_agg(DISTINCT {a} ORDER BY {b}) FROM orders",
    "SELECT mode() WITHIN GROUP (ORDER BY {a}), count(DISTINCT {b}) FROM orders",
]
# Each has its own table {t}, because a shared dependency would have the columns that one of them overlooks.
WHOLE_ROWS = [
    "SELECT trim(BOTH '()' FROM {t}::text) FROM {t} WHERE id = 1",
    "SELECT substring(status FROM length({t}::text) % 3) FROM {t} ORDER BY id",
    "SELECT a.id FROM {t} a JOIN {t} ON {t}.id = a.id WHERE a IS NOT DISTINCT FROM {t} AND a IS NOT NULL ORDER BY 1",
    "SELECT id FROM {t} ORDER BY region, md5({t}::text)",
    "SELECT id, {t} IS NOT NULL FROM {t} ORDER BY id",
    "SELECT id, (SELECT x::text) FROM {t} x WHERE id = 1",
    "SELECT x.to_json FROM {t} x WHERE id = 1",
    "SELECT trim(FROM x::text) FROM (TABLE {t}) x WHERE id = 1",
]
# The optional filters of a list page.
FILTERS = [
    ("status = 'new'", "status = 'paid'"),
    ("shop = 1", "shop = 2"),
    ("region IN (1, 2)", "region IN (2)"),
    ("customer = 1", "customer = '2'"),
    ("day = '2024-01-01'", "day = '2024-02-29'"),
]
# A condition that is true, and takes long enough for the result to be revalidated.
DELAY = "(SELECT count(*) FROM ballast a JOIN ballast b ON a.id < b.id) IS NOT NULL"
BALLAST = "CREATE TABLE ballast (id int PRIMARY KEY); INSERT INTO ballast SELECT generate_series(1, 900)"
SEARCHES = ["status LIKE 'n%'", "total BETWEEN 1.5 AND 2", "weight > 0.1", "shop NOT IN (2, 3)"]
TABLES = ["orders", "listings", "articles", *(f"whole{index}" for index in range(len(WHOLE_ROWS)))]


@dataclasses.dataclass(frozen=True)
class Read:
    kind: str
    sql: str

    @property
    def arguments(self) -> list[str]:
        return ["new"] if "$1" in self.sql else []


def repeats(seed: int) -> list[Read]:
    """Each statement has the first expression and one other, so that eleven seeds have every combination."""
    first, *others = EXPRESSIONS
    return [
        Read("repeat", template.format(a=expression.format(a), b=expression.format(b), c=column))
        for index, template in enumerate(REPEATS)
        for column, expression, one, other in (first, others[(seed + index) % len(others)])
        for a, b in ((one, one), (one, other))
    ]


def whole_rows() -> list[Read]:
    return [Read("whole row", it.format(t=f"whole{index}")) for index, it in enumerate(WHOLE_ROWS)]


def filters() -> list[Read]:
    return [
        Read("filter", f"SELECT id, total FROM listings WHERE {' AND '.join(conditions)} ORDER BY id")
        for size in range(len(FILTERS))
        for combination in itertools.combinations(FILTERS, size + 1)
        for conditions in zip(*combination, strict=True)
    ]


def searches() -> list[Read]:
    return [Read("search", f"SELECT id, day FROM articles WHERE {it} AND {DELAY} ORDER BY id") for it in SEARCHES]
