"""Compares gcache's answer with the database's result, which a cursor holds."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import psycopg
from psycopg.adapt import Transformer

from . import failures, report
from .client import Answer, Client, Statement
from .results import CachedResult
from .sql import redact

# SQLSTATE classes that say nothing about a result, such as that of a timeout.
TRANSIENT_ERRORS = ("08", "40", "53", "55", "57")


def compare_text(
    client: Client, statement: Statement, answer: Answer, cursor: psycopg.Cursor[Any], has_shared_token: bool
) -> None:
    """Finds the differences that loaders could hide."""
    cached, actual = _contents(CachedResult(answer)), _contents(cursor.pgresult)
    if cached == actual:
        return
    if cached[0] == actual[0] and Counter(cached[1]) == Counter(actual[1]):
        report_difference("reordered", statement)
    # A commit between the two reads also changes gcache's answer, or at least invalidates it.
    elif (again := client.query(statement, "now")) and (again.rows != answer.rows or not again.is_hit):
        report.count("raced")
        if has_shared_token:
            report_difference("stale", statement)
    else:
        report_difference("mismatches", statement)


def compare_values(
    statement: Statement, answer: Answer, cursor: psycopg.Cursor[Any], serve: Callable[[], list[Any]]
) -> None:
    """Checks that `serve` decodes the answer, and that the same text gives the same values as from the database."""
    actual = _decode(cursor)
    try:
        served = serve()
    except Exception as error:
        failures.absorb(error)
        return report_difference("mismatches", statement)
    if _contents(CachedResult(answer)) != _contents(cursor.pgresult) or _is_same(served, actual):
        return
    # Some values, such as NaN, do not even equal a second decoding of the database's result.
    if len(served) != len(actual) or any(
        _is_same(row, again) and not _is_same(row, cached)
        for row, again, cached in zip(actual, _decode(cursor), served, strict=True)
    ):
        report_difference("mismatches", statement)


def report_difference(counter: str, statement: Statement) -> None:
    report.count(counter)
    report.warn_once(f"gcache differs from the database ({counter}): {redact(statement.text)}")


def _is_same(left: object, right: object) -> bool:
    try:
        return left == right
    except ValueError:  # NumPy's arrays have no truth value.
        return repr(left) == repr(right)


def _decode(cursor: psycopg.Cursor[Any]) -> list[Any]:
    transformer = Transformer(cursor)
    transformer.set_pgresult(cursor.pgresult)
    return transformer.load_rows(0, cursor.rowcount, tuple)


def _contents(result: Any) -> tuple[list[object], list[object]]:
    columns = range(result.nfields)
    return (
        [(result.fname(column), result.ftype(column)) for column in columns],
        [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)],
    )
