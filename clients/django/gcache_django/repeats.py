"""Finds the placeholders that must be one parameter, because GROUP BY or ORDER BY repeats their expression."""

from collections.abc import Iterator, Sequence

from .sql import TOKEN

# What an expression can stand between without being part of a longer one.
BEFORE = {"select", "distinct", "by", ",", "("}
AFTER = {
    "",
    "as",
    "from",
    ",",
    ")",
    ";",
    "asc",
    "desc",
    "nulls",
    "having",
    "window",
    "order",
    "limit",
    "offset",
    "fetch",
}
AFTER |= {"union", "intersect", "except"}
# Further and longer expressions keep separate parameters.
MAX_EXPRESSIONS = 32
MAX_WORDS = 256


def first_uses(text: str, keys: Sequence[int | str]) -> list[int]:
    """For each of `$1`, `$2` and so on, the index of the first one that it must equal.

    Equal expressions of one query have equal types, so this is safe even where the server would infer a value's type.
    """
    tokens = [it[0] if it.lastgroup else it[0].lower() for it in TOKEN.finditer(text) if it.lastgroup != "space"]
    uses = {index: int(it[1:]) - 1 for index, it in enumerate(tokens) if it[0] == "$" and it[1:].isdigit()}
    words = [f"${keys[uses[index]]!r}" if index in uses else it for index, it in enumerate(tokens)] + [""]
    queries, firsts = _queries(words), list(range(len(keys)))
    expressions = [it for it in _listed(words) if len(it) <= MAX_WORDS and any(index in uses for index in it)]
    for listed in expressions[:MAX_EXPRESSIONS]:
        wanted, size = words[listed.start : listed.stop], len(listed)
        is_call = words[listed.start + 1] == "(" and _item_end(words, listed.start + 2, {")"}) == listed.stop - 1
        starts = [
            start
            for start in range(1, len(words) - size)
            if queries[start] == queries[listed.start]
            and words[start] == wanted[0]
            and ((is_call and words[start - 1] != ".") or (words[start - 1] in BEFORE and words[start + size] in AFTER))
            and words[start : start + size] == wanted
        ]
        for start in starts:
            for offset in (it for it in range(size) if start + it in uses):
                firsts[uses[start + offset]] = firsts[uses[starts[0] + offset]]
    return firsts


def _queries(words: list[str]) -> list[int]:
    """For each word, the position of its innermost SELECT."""
    queries, outer, current = [], [], -1
    for index, word in enumerate(words):
        if word == "(":
            outer.append(current)
        elif word == ")" and outer:
            current = outer.pop()
        elif word == "select":
            current = index
        queries.append(current)
    return queries


def _item_end(words: list[str], start: int, ends: set[str]) -> int:
    depth = 0
    for index in range(start, len(words)):
        if not depth and words[index] in ends:
            return index
        depth += (words[index] in ("(", "[")) - (words[index] in (")", "]"))
    return len(words) - 1


def _listed(words: list[str]) -> Iterator[range]:
    """The positions of each expression after GROUP BY and ORDER BY."""
    # Without these, the order may be by any expression.
    must_match = "group" in words or "distinct" in words
    for index, word in enumerate(words):
        end = index
        while must_match and word == "by" and (end == index or words[end] == ","):
            start, end = end + 1, _item_end(words, end + 1, AFTER)
            yield range(start, end)
            while words[end] in ("asc", "desc", "nulls", "first", "last"):
                end += 1
