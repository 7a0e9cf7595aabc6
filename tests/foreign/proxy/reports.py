"""The report and `doctor` say why reads get no hits, with a remedy that leads to them."""

from testkit import until

from .site import NAME, SLOW, Site, is_hit, scenario
from .wire import Wire, error_code


def bypasses(site):
    return {it["name"]: it for it in site.gcache.control("group", "report", "app")["bypasses"]}


def warnings_about_hits(site):
    return [it["cause"] for it in site.gcache.control("doctor")["warnings"] if it["check"] == "hits"]


def remedies(site, word):
    statements = site.gcache.control("group", "report", "app")["statements"]
    return str([it["remedy"] for each in statements if word in (each["sql"] or "") for it in each["causes"]])


@scenario
def doctor_notices_a_group_without_hits(site):
    with Site(site.executable) as own, own.prepare().serve().connect() as wire:
        assert not warnings_about_hits(own)
        wire.run("SET search_path = public, other")
        [cause] = until("doctor warns", lambda: all(wire.run(NAME) for _ in range(50)) and warnings_about_hits(own))
        assert cause.startswith("group app has had no hit among"), cause
        until("it names the cause", lambda: all(wire.run(NAME) for _ in range(50)) and bypasses(own))
        assert "options=-csearch_path=public,other " in bypasses(own)["other-schemas"]["remedy"]
        wire.run("RESET search_path")
        until("the warning ends", lambda: is_hit(own.proxy, wire, NAME) and not warnings_about_hits(own))


@scenario
def the_report_names_an_argument_that_never_repeats(site):
    read = "SELECT max(took) FROM items WHERE at > '2025-01-01 00:00:00.{}'".format
    with site.connect() as wire:

        def is_explained():
            for _ in range(20):
                wire.run(read(next(site.numbers)))
            text = site.run(site.executable, "group", "report", "app", f"--seeds={site.gcache.seeds}").stdout
            return any("max(took)" in it and "the current time" in it for it in text.split("\n\n"))

        until("the text explains it", is_explained)


@scenario
def the_report_says_to_repeat_the_setup_after_a_table_is_replaced(site):
    with Site(site.executable) as own, own.prepare().serve().connect() as wire:
        read = "SELECT name FROM migrated WHERE id = 1"
        own.warm(read)
        wire.run("CREATE TABLE new AS TABLE migrated; DROP TABLE migrated; ALTER TABLE new RENAME TO migrated")
        until("it has the remedy", lambda: wire.run(read) and "repeat `gcache setup`" in remedies(own, "migrated"))


@scenario
def a_slow_read_that_cannot_be_cached_is_not_reported_as_fast(site):
    def is_counted_as(outcome, read):
        before = proxy.outcomes()
        assert not any(error_code(wire.run(read)) for _ in range(20))
        outcomes = proxy.outcomes() - before
        assert outcomes["direct"] < 5, outcomes
        return outcomes[outcome] > 15

    with Site(site.executable) as own, own.prepare().serve().own_proxy() as proxy, Wire(proxy.port) as wire:
        own.sql("CREATE TABLE later AS TABLE large; GRANT SELECT ON later TO app")
        until("it is unmatched", lambda: is_counted_as("unmatched", SLOW.format(40).replace("large", "later")))
        own.kill(own.gcache.name)
        until("gcache is unavailable", lambda: is_counted_as("unavailable", SLOW.format(40)))
