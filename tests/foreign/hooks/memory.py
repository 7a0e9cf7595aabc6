"""An application's memory stays within the store's limit, however many results pass through it."""

from .application import Application
from .scenarios import OPTIONAL, served

LIMIT = 8 << 20
# A request reads this many new results, each this many times.
RESULTS = 10
REPEATS = 10
REQUESTS_PER_CALL = 50


def check(site, language, stack, hits):
    """Measures the live heap of the whole process, until the store has served that many reads."""
    with Application(site, language, stack, store_bytes=LIMIT) as app:
        served(app)

        def read(first, step):
            app.call("read_results", OPTIONAL, first, step, REQUESTS_PER_CALL, RESULTS, REPEATS)

        # The same few results, so that compiled code is part of the baseline.
        read(0, 0)
        baseline, earlier_hits, growth = app.call("heap_bytes"), app.count("store_hits"), 0
        for first in range(RESULTS, hits, RESULTS * REQUESTS_PER_CALL):
            read(first, RESULTS)
            growth = max(growth, app.call("heap_bytes") - baseline)
            if app.count("store_hits") - earlier_hits >= hits:
                break
        else:
            raise AssertionError(f"the store served fewer than {hits} reads")
        print(f"{language}: the heap grew by at most {growth / LIMIT:.0%} of the limit in {hits:,} hits")
        assert LIMIT / 5 < growth <= LIMIT
        assert not app.count("errors")
