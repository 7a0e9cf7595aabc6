"""Runs the Redis recipes and the HTTP clients against a frontend with default deadlines, while a table is locked."""

import psycopg
import redis
from balancers import serving
from cluster import FRONTEND, GROUPS, HTTP, RESP_PORT, TOKEN, Cluster, post
from drivers import Driver
from mock_frontend import HEALTHY, MockFrontend
from recipes import Commands, Recipe, assert_equal, assert_regex, run_all
from testkit import until

URL = f"redis://:{TOKEN}@{FRONTEND[0]}:{RESP_PORT}"
# The recipes' fallback reads `scores`, which is not locked, so a fallback shows in their output at once.
SLOW_GROUPS = """
[groups.slow]
table = "slow_scores"
key_column = "name"
value_column = "score"
ttl = "1h"

[groups.stale]
table = "slow_scores"
key_column = "name"
value_column = "score"
ttl = "1s"
stale_if_error = "1h"
"""
NAMES = [f"row-{number}" for number in range(20)]
SCORE = 5


def a_slow_miss_fails_only_its_own_read(recipe: Recipe) -> None:
    with serving(MockFrontend(HEALTHY)) as other, recipe.start(URL, other.url, group="slow") as program:
        hits = [f"{name}: {SCORE} (gcache)" for name in NAMES]
        miss, *others = sorted(program.get("miss", *NAMES))
        assert_regex(miss, "^miss: error: .*(deadline|origin-timeout):")
        assert_equal(others, sorted(hits))
        assert_equal(sorted(program.get(*NAMES)), sorted(hits))
        assert_equal(other.connections, [])


def stale_values_are_served(recipe: Recipe) -> None:
    with serving(MockFrontend(HEALTHY)) as other, recipe.start(URL, other.url, group="stale") as program:
        unserved = set(NAMES)

        def are_all_served() -> bool:
            for line in program.get(*unserved):
                name, _, outcome = line.partition(": ")
                if outcome == f"{SCORE} (gcache)":
                    unserved.remove(name)
                else:
                    # The node replies just before the frontend's deadline, which a busy machine can miss.
                    assert_regex(outcome, "^error: .*deadline: no node responded")
            return not unserved

        until("every stale value is served", are_all_served)
        assert_equal(other.connections, [])


def check(cluster: Cluster, recipe_commands: Commands, http_commands: Commands) -> None:
    """Runs the checks, and leaves two more groups in the cluster."""
    rows = ", ".join(f"('{name}', {SCORE})" for name in [*NAMES, *http_commands])
    cluster.database.sql(f"CREATE TABLE slow_scores (LIKE scores INCLUDING ALL); INSERT INTO slow_scores VALUES {rows}")
    (cluster.directory / "slow.toml").write_text(GROUPS + SLOW_GROUPS)
    cluster.cli("group", "apply", "slow.toml")

    def is_cached(group: str) -> bool:
        return all(result["status"] == 200 for result in post(f"/v1/{group}", [*NAMES, *http_commands]))

    until("the rows are cached", lambda: is_cached("slow") and is_cached("stale"))
    recipes = [Recipe(cluster, language, command) for language, command in recipe_commands.items()]
    drivers = {name: Driver(cluster, command, HTTP) for name, command in http_commands.items()}
    with psycopg.connect(cluster.database_url) as locker, redis.Redis.from_url(URL) as client:
        locker.execute("LOCK TABLE slow_scores")
        until("the rows expire", lambda: all(client.pttl(f"stale:{name}") == 0 for name in [*NAMES, *drivers]))
        # Each waits for a load of its own, until `origin.timeout`.
        for name, driver in drivers.items():
            driver.send("get", [name], "stale")
        run_all(stale_values_are_served, recipes)
        run_all(a_slow_miss_fails_only_its_own_read, recipes)
        for name, driver in drivers.items():
            assert_equal(driver.receive(), {"values": [str(SCORE)]}, name)
            driver.process.terminate()
    print("examples: stale values are served", flush=True)
