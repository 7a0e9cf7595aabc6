"""Incidents of groups with `follow`. grafana/prometheus/tests/drills.yml has a rule test for each."""

from .cluster import SOURCE
from .drill import Drill, page, ticket
from .scenarios import RECOVERY_SECONDS

PUBLISH = "create publication gcache for table items, orders"

# `orders` reads the table `documents` in this function, where `group plan` cannot see it.
FUNCTION = """create function excerpt(key integer) returns text language plpgsql stable
as 'begin return (select left(value, 8) from documents where id = key); end';"""
GROUPS = f"""
[groups.items]
table = "items"
{SOURCE}
ttl = "1h"
follow = true

[groups.orders]
query = "select id, value || excerpt(id) from orders where id = any($1)"
key_type = "integer"
ttl = "1h"
follow = [{{ table = "orders", columns = ["id"] }}]
"""

# Retries, because the spare briefly holds a second slot whenever it replaces its copy.
TAKE_SLOTS = """do $$ begin
  for n in 1..30 loop
    begin
      perform pg_create_physical_replication_slot('drill_' || n);
    exception when configuration_limit_exceeded then
      perform pg_sleep(0.1);
    end;
  end loop;
end $$"""
FREE_SLOTS = "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name like 'drill%'"


def start(drill: Drill, *settings: str) -> None:
    cluster = drill.cluster
    cluster.schema += FUNCTION + PUBLISH
    cluster.groups = GROUPS
    cluster.settings += settings
    drill.start()


def publication_dropped(drill: Drill) -> None:
    """Drop the publication that followed groups depend on."""
    primary = drill.cluster.primary
    start(drill)
    drill.expect_incident(
        lambda: primary.sql("drop publication gcache"),
        alerts={page("GcacheChangesBehind"): 180},
        tiles=["Groups behind", "Firing alerts"],
    )
    drill.expect_recovery(lambda: primary.sql(PUBLISH), RECOVERY_SECONDS)
    drill.expect_no_other_pages()


def wal_retained(drill: Drill) -> None:
    """Leave a transaction open after it has written two thirds of changes.max_retained."""
    cluster = drill.cluster
    write = "begin; create table filler as select repeat('x', 1000) from generate_series(1, 160000)"

    def repair() -> None:
        cluster.supervisor.stop("transaction")
        # A slot advances only at a snapshot of the running transactions, which a checkpoint logs.
        cluster.primary.sql("update items set value = md5(value) where id = 1; checkpoint")

    start(drill, "changes.max_retained=256MiB")
    session = [*cluster.primary.psql(), "--command", write, "--file=-"]
    drill.expect_incident(
        lambda: cluster.supervisor.start("transaction", *session), {ticket("GcacheChangesRetainWal"): 180}, tiles=[]
    )
    drill.expect_recovery(repair, RECOVERY_SECONDS)
    drill.expect_no_other_pages()


def slots_exhausted(drill: Drill) -> None:
    """Take all free replication slots, so that the spare cannot copy the reader's."""
    primary = drill.cluster.primary
    start(drill)
    drill.expect_incident(lambda: primary.sql(TAKE_SLOTS), {ticket("GcacheChangesNoSpare"): 780}, tiles=[])
    drill.expect_recovery(lambda: primary.sql(FREE_SLOTS), RECOVERY_SECONDS)
    drill.expect_no_other_pages()


def table_truncated(drill: Drill) -> None:
    """Truncate and refill a followed table every two seconds, 20 times."""
    cluster = drill.cluster

    def fault() -> None:
        for _ in range(20):
            cluster.primary.sql("begin; truncate items; insert into items table orders; commit")
            cluster.supervisor.sleep(2)

    start(drill)
    drill.expect_incident(fault, {ticket("GcacheChangesResetOften"): 180}, tiles=[])
    # The alert looks back ten minutes.
    drill.expect_recovery(lambda: None, 660)
    drill.expect_no_other_pages()


def change_missed(drill: Drill) -> None:
    """Update a table that a followed group reads only through a function."""
    primary = drill.cluster.primary
    start(drill)
    drill.expect_incident(
        lambda: primary.sql("update documents set value = md5(value)"), {ticket("GcacheChangesMissed"): 120}, tiles=[]
    )
    # The checker deletes each wrong entry that it finds. The alert looks back 15 minutes.
    drill.expect_recovery(lambda: None, 1080)
    drill.expect_no_other_pages()
