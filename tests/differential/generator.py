"""Generates random SELECT statements over schema.sql. Every column is an integer, and every result has one order."""

import random

TABLES = {"t1": "id a b c", "t2": "id b a d", "t3": "id a c e", "t4": "id d e b", "t5": "id c d a"}
VIEWS = {"swapped": "id a b", "joined": "id a b d", "counted": "a b e", "newest": "id d b"}
VALUES = ["1", "2", "3", "4"]
LISTS = ["{}", "{1}", "{2,3}", "{4,1}", "{3,3,NULL}", "{2,4}"]
ARGUMENTS = {"first": VALUES, "second": VALUES, "list": LISTS, "other_list": LISTS, "offset": ["0", "1", "2"]}
# The pseudo-alias of a column that USING merges.
MERGED = ""


class Generator:
    """Generates one statement or, from the same seed, the text that a derivation with `bug` would mistake it for.

    A scope lists the enclosing queries, innermost first, each as a dictionary of aliases and their columns.
    """

    def __init__(self, seed, bug=None, has_filters=False):
        self.random, self.bug, self.has_filters = random.Random(seed), bug, has_filters
        self.parameters, self.tables, self.ctes = [], [], {}
        self.subqueries_left = self.pick(0, 1, 1, 1, 2, 3)
        self.sql = f"{self.with_clause()}{self.select([], 'abc', is_top=True)} ORDER BY 1, 2, 3"
        if self.chance(0.15):
            self.sql += f" LIMIT 2 OFFSET {self.parameter('offset')}"

    def pick(self, *choices):
        return self.random.choice(choices)

    def chance(self, probability):
        return self.random.random() < probability

    def unless(self, bug, text, mistaken=""):
        return mistaken if self.bug == bug else text

    def nests(self, probability):
        nests = self.subqueries_left > 0 and self.chance(probability)
        self.subqueries_left -= nests
        return nests

    def parameter(self, *kinds):
        kind = self.pick(*kinds or ("first", "first", "second"))
        if kind not in self.parameters:
            self.parameters.append(kind)
        return f"${self.parameters.index(kind) + 1}"

    def column(self, scope, depth=0, aliases=None):
        """Refers to a column of `scope[depth]`, often without its alias. Favors one column, so equalities chain."""
        alias = self.pick(*aliases or scope[depth])
        name = self.pick(scope[depth][alias][-1], *scope[depth][alias])
        owners = [it for level in scope[: depth + 1] for it, columns in level.items() if name in columns]
        is_unambiguous = len(owners) == (3 if alias == MERGED else 1)
        is_hidden = alias == MERGED or any(alias in level for level in scope[:depth])
        if is_unambiguous and (is_hidden or self.chance(0.5)):
            return name
        return self.column(scope) if is_hidden else f"{alias}.{name}"

    def with_clause(self):
        if not self.nests(0.25):
            return ""
        if self.chance(0.25):
            first, step = f"SELECT a::int8, b::int8, c FROM ({self.select([], 'abc')}) s", self.pick("t1", "t2")
            self.ctes["w"] = "a b c"
            return f"WITH RECURSIVE w AS ({first} UNION SELECT w.b, s.b, w.c FROM w JOIN {step} s ON s.a = w.b) "
        name, body = self.pick("w", *TABLES), self.subquery([], "abc")
        self.ctes[name] = "c a b"
        return f"WITH {name} (c, a, b) AS {self.pick('', 'MATERIALIZED ')}({body}) "

    def source(self, scope, alias):
        """Returns an item of FROM and its columns."""
        if self.ctes and self.chance(0.6):
            name = self.pick(*self.ctes)
            return f"{name} {alias}", self.ctes[name].split()
        if self.nests(0.4):
            names = self.random.sample("abcde", 3)
            return f"({self.subquery(scope, names)}) {alias}", names
        if self.chance(0.05):
            return f"unnest({self.parameter('list')}::int[]) {alias} (a)", ["a"]
        if self.chance(0.15):
            name = self.pick(*VIEWS)
            return f"{name} {alias}", VIEWS[name].split()
        name = self.pick(*TABLES, *self.tables)
        columns, text = TABLES[name].split(), f"public.{name}" if name in self.ctes else name
        if name in self.tables:
            text = self.unless("self_join", text, f"(SELECT {', '.join(columns)} FROM ignored)")
        self.tables.append(name)
        if self.chance(0.1):
            self.random.shuffle(columns)
            alias += f" ({', '.join(columns)})"
        return f"{text} {alias}", columns

    def from_clause(self, outer, size):
        """Returns the clause and its scope."""
        first, *others = self.random.sample("pqrxyz", size)
        text, columns = self.source(outer, first)
        level = {first: columns}
        scope = [level, *outer]
        for alias in others:
            kind, left = self.pick("INNER", "INNER", "LEFT", "LEFT", "RIGHT", "FULL", "CROSS"), list(level)
            join = f" {self.unless('outer_join', kind, 'INNER')} JOIN"
            if kind in ("INNER", "LEFT") and self.nests(0.3):
                text += f"{join} LATERAL ({self.subquery(scope, 'cde')}) {alias} ON true"
                level[alias] = list("cde")
                continue
            item, level[alias] = self.source(outer, alias)
            common = [it for it in columns if it in level[alias]]
            if kind == "CROSS":
                text += f"{',' if alias == others[-1] else ' CROSS JOIN'} {item}"
            elif len(left) == 1 and common and self.chance(0.25):
                is_natural = self.chance(0.2)
                level[MERGED] = common if is_natural else [self.pick(*common)]
                text += f" NATURAL{join} {item}" if is_natural else f"{join} {item} USING ({level[MERGED][0]})"
            else:
                left = [it for it in left if it != MERGED]
                text += f"{join} {item} ON {self.column(scope, 0, left)} = {self.column(scope, 0, [alias])}"
                if self.chance(0.4):
                    text += f" AND {self.condition(scope)}"
        return text, scope

    def equality(self, scope):
        column = self.column(scope)
        match self.random.randrange(8):
            case 0:
                return f"{column} = ANY({self.parameter('list', 'other_list')})"
            case 1:
                return f"{column} IN ({self.parameter('first')}, {self.parameter('second')})"
            case 2:
                return f"{self.parameter()}::int8 = {column}"
        return f"{column} = {self.parameter()}"

    def condition(self, scope):
        column = self.column(scope)
        if self.nests(0.5):
            return self.sublink(scope, column)
        match self.random.randrange(12):
            case 0 | 1:
                one, other = self.equality(scope), self.condition(scope)
                return self.unless("or", f"({one} OR {other})", f"({one} AND ({other}) IS NULL)")
            case 2:
                return f"{self.unless('not', 'NOT ')}({self.condition(scope)})"
            case 3:
                return f"{column} {self.pick('IS NULL', 'IS NOT NULL', f'= {self.column(scope)}')}"
            case 4:
                form = self.pick("< {}", "+ 1 = {}", "NOT IN ({}, 1)", "IN ({}, 1)", "IS DISTINCT FROM {}")
                return f"{column} {form.format(self.parameter())}"
            case 5:
                return f"{column} {self.pick('<> ALL', '= ALL', '> ANY')}({self.parameter('list')})"
            case 6:
                return f"{self.equality(scope)} AND {self.condition(scope)}"
        return self.equality(scope)

    def sublink(self, scope, column):
        negation = self.unless("not", self.pick("", "NOT "))
        match self.random.randrange(5):
            case 0 | 1:
                return f"{column} {negation}IN ({self.subquery(scope, 'a')})"
            case 2:
                return f"{column} = ({self.select(scope, 'a')} ORDER BY 1 LIMIT 1)"
            case 3:
                # The new level has no names, so the condition is about the enclosing query.
                inner, enclosing = self.select(scope, "f"), self.equality(scope)
                text = f"{negation}EXISTS (SELECT FROM ({inner}) s WHERE {enclosing})"
                return self.unless("enclosing", text, f"{text} AND {enclosing}")
        return f"{negation}EXISTS ({self.select(scope, 'a')})"

    def subquery(self, scope, names):
        kind = self.pick("plain", "plain", "limit", "distinct_on", "window", "rollup", "group", "distinct", "set")
        text, order = self.select(scope, names, kind), ", ".join("123"[: len(names)])
        if kind == "set":
            return f"{text} {self.pick('UNION', 'UNION ALL', 'INTERSECT', 'EXCEPT')} {self.select(scope, names)}"
        if kind == "limit":
            page = self.pick("LIMIT 3", "OFFSET 2", "FETCH FIRST 2 ROWS WITH TIES")
            return f"{text} ORDER BY {order} {self.unless('limit', page)}"
        return f"{text} ORDER BY {order}" if kind == "distinct_on" else text

    def select(self, outer, names, kind="plain", is_top=False):
        source, scope = self.from_clause(outer, self.pick(1, 1, 2, 2, 2, 3) if is_top else self.pick(1, 1, 1, 2))
        conditions = [self.equality(scope)] if self.chance(0.65 if is_top else 0.15) else []
        if outer and self.chance(0.7):
            conditions.append(f"{self.column(scope)} = {self.column(scope, self.random.randrange(1, len(scope)))}")
        if self.chance(0.9 if is_top and not conditions else 0.25):
            conditions.append(self.condition(scope))
        # These narrow no dependency, and most accept the NULLs of an outer join.
        for alias in [it for it in scope[0] if self.has_filters and self.chance(0.7)]:
            form = self.pick("{} IS DISTINCT FROM 1", "coalesce({}, 0) < 3", "({} > 2) IS NOT FALSE", "{} > 1")
            conditions.append(form.format(self.column(scope, 0, [alias])))
        values, prefix, suffix = [self.column(scope) for _ in names], "", ""
        if kind == "window":
            values[0] = self.unless("window", f"count(*) OVER ({self.pick('PARTITION', 'ORDER')} BY {values[0]})", "0")
        elif kind in ("group", "rollup"):
            keys, values[0] = ", ".join(values[1:] or values), "count(*)"
            suffix = f" GROUP BY ROLLUP ({keys})" if kind == "rollup" else f" GROUP BY {keys}"
        elif kind in ("distinct", "distinct_on"):
            prefix = "DISTINCT " if kind == "distinct" else self.unless("distinct_on", "DISTINCT ON (1) ")
        elif self.nests(0.3):
            values[0] = f"(SELECT count(*) FROM ({self.select(scope, 'a')}) s)"
        targets = ", ".join(f"{value} AS {name}" for value, name in zip(values, names, strict=True))
        return f"SELECT {prefix}{targets} FROM {source} WHERE {' AND '.join(conditions) or 'true'}{suffix}"
