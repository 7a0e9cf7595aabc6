"""NULL arguments, long lists, inlined values and time zones."""

import uuid

from testkit import until

from .scenarios import AMONG, CLOCK, INLINED, LOCAL, OPTIONAL, queries_only, scenario

UUIDS = [str(uuid.UUID(int=number)) for number in range(2000)]


def from_cache(app, read):
    def attempt():
        hits, result = app.count("hits"), read()
        return app.count("hits") > hits and [result]

    return until("the read is a hit", attempt, 20)[0]


def among(app, length):
    return app.sql(AMONG.format(", ".join(["%s"] * length)), *UUIDS[:length])


@scenario()
def a_null_argument_is_served_and_is_no_empty_string(app):
    with app.scope():
        for values, row in ([None, ""], ["one", ""]), (["", None], ["", "one"]), ([None, None], ["one", "one"]):
            assert from_cache(app, lambda values=values: app.sql(OPTIONAL, *values)) == [row]


def grouped(app, unit):
    period = "date_trunc(%(unit)s, moment)"
    text = f"SELECT {period}::text, count(*) FROM samples WHERE id = 1 GROUP BY {period}"
    return app.call("scoped", "sql", "main", text, {"unit": unit})["rows"]


@scenario(only="django")
def a_named_placeholder_that_group_by_repeats_is_one_parameter(app):
    month, second = (from_cache(app, lambda unit=unit: grouped(app, unit)) for unit in ("month", "second"))
    assert month != second


@scenario(only="django")
def with_server_side_binding_an_untyped_name_is_one_parameter(app):
    text = "SELECT id FROM items WHERE name = %(a)s OR id IN (%(a)s, %(b)s)"
    assert app.call("bound_arguments", text, {"a": "1", "b": 7}) == ["1", "7"]
    # As in stored recordings.
    assert app.call("bound_arguments", text, {"a": 1, "b": 7}) == ["1", "1", "7"]


@scenario()
def long_lists_are_served_up_to_the_limit(app):
    assert from_cache(app, lambda: among(app, 1000)) == [[1]]
    assert from_cache(app, lambda: app.sql(AMONG.format(", ".join(map(repr, UUIDS[8:1008]))))) == []
    app.relay.afters.clear()
    assert among(app, 1750) == [[1]] and not app.relay.afters


@scenario()
def all_lengths_of_a_list_are_skipped_together(app):
    asked = []
    app.relay.tamper = queries_only(lambda _: asked.append(1) or b"$-1\r\n")
    app.call("scoped", "repeat", 1, *[[AMONG.format(", ".join(["%s"] * n)), *UUIDS[:n]] for n in range(1, 41)])
    assert len(asked) < 20, len(asked)


@scenario()
def inlined_values_are_served_with_default_options(app):
    text = INLINED.format(1.75, -1, "(2, 'b'), (3, 'c')", "(3), (1), (7)")
    assert from_cache(app, lambda: app.sql(text)) == [[{"a": [1, None], "b": "1"}]]


@scenario()
def a_read_has_the_time_zone_that_is_in_force(app):
    """One scope, so that no answer may be reused after a change."""
    with app.restart(mode="record", file="/dev/null") as plain, app.scope():
        for change, is_served in [
            ("SET TIME ZONE 'Asia/Tokyo'", True),
            ("SET TIME ZONE INTERVAL '+00:00' HOUR TO MINUTE", True),
            ("BEGIN; SET LOCAL TIME ZONE 'America/Lima'", False),
            ("COMMIT", True),
            ("BEGIN; SET TIME ZONE -9.5", False),
            ("ROLLBACK", True),
            ("SET TIME ZONE -9.5", True),
            ("DISCARD ALL", True),
            # The hook sees no write here.
            ("BEGIN", True),
            ("SELECT * FROM travelling_view", True),
            ("ROLLBACK", True),
        ]:
            plain.sql(change), app.sql(change)
            expected = plain.call("printed", LOCAL, [1])
            assert app.call("printed", LOCAL, [1]) == expected, change
            assert not is_served or from_cache(app, lambda: app.call("printed", LOCAL, [1])) == expected, change


@scenario()
def connections_in_different_zones_share_no_answer(app):
    app.connect("tokyo")
    app.sql("SET TIME ZONE 'Asia/Tokyo'", on="tokyo")

    def both_are_hits():
        hits = app.count("hits")
        with app.scope():
            assert [app.sql(CLOCK, "HH24", 1, on=on)[0][0] for on in ("main", "tokyo") * 2] == ["08", "17"] * 2
        return app.count("hits") == hits + 4

    until("all reads are hits", both_are_hits, 20)
