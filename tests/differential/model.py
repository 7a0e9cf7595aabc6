"""Models invalidation by the dependencies that `group plan` prints, to show which bugs the workload would notice.

A faulty derivation is simulated by planning the text that it would mistake a statement for. Every key is read after
every transaction, so a cache is stale exactly if a result changes while none of its versions is deleted.
"""

import itertools
import re

BUGS = {
    "old_row": "ignoring the old row",
    "self_join": "merging the occurrences of a table",
    "enclosing": "narrowing an enclosing query",
    "outer_join": "treating outer joins as inner",
    "not": "ignoring NOT",
    "or": "using one arm of OR",
    "window": "pushing through a window",
    "distinct_on": "pushing through DISTINCT ON",
    "limit": "pushing through LIMIT",
    "cast": "ignoring the cast of a column",
    "numeric": "comparing numeric as text",
    "char": "comparing char(n) as text",
    "citext": "comparing citext as text",
    "collation": "ignoring a nondeterministic collation",
}
# These ignore a transaction of updates unless a changed column is among the words of a part of the SQL.
COLUMN_BUGS = {
    "unnamed": ("ignoring columns that are read without being named", lambda sql: sql),
    "unselected": ("ignoring columns outside the select list", lambda sql: sql.partition(" FROM ")[0]),
}


def overlooks(bug, sql, updated):
    """`updated` has the changed columns, or is None if a row was inserted or deleted."""
    return updated is not None and updated.isdisjoint(re.findall(r"\w+", COLUMN_BUGS[bug][1](sql)))


def versions(dependencies, arguments):
    """Returns the versions that a read depends on, each as a set that is part of every row that deletes it."""
    found = []
    for dependency in dependencies.split("; ") if dependencies != "no table" else []:
        table, conditions = re.fullmatch(r"(?:as_text\.)?(\w+)(?:: any change| by (.+))", dependency).groups()
        choices = []
        for condition in conditions.split(", ") if conditions else []:
            column, is_list, number = re.fullmatch(r"(\w+) = (ANY\()?\$(\d+)\)?", condition).groups()
            argument = arguments[int(number) - 1]
            choices.append([(column, it) for it in (argument[1:-1].split(",") if is_list else [argument])])
        found += [{table, *values} for values in itertools.product(*choices)]
    return found


def is_invalidated(versions, rows):
    """Each row is the set of its table's name and its (column, text) pairs."""
    return any(version <= row for version in versions for row in rows)
