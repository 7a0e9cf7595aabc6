"""Routes a read to the store, to gcache or to the database."""

import math
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

from . import freshness, recipes, results, scopes
from .client import Answer, Statement
from .costs import FUTILE_SECONDS, Budget
from .memo import digest
from .prepared import MIN_STATEMENT_TIMEOUT
from .routes import Route
from .session import Cancellation, Session
from .store import Entry, Stamp

# Copying a result with more values would cost more than its hits are likely to save.
MAX_STORED_VALUES = 20_000


@dataclass(slots=True)
class Read:
    session: Session
    route: Route
    key: int
    budget: Budget
    zone: str
    bind: Callable[[], Statement | None]
    # Not if the statement has comments, which the database must receive, or if psycopg may prepare it.
    is_preparable: bool
    # Identifies the text, the arguments and the time zone exactly. None if the read has no entry.
    store_key: Hashable = None
    should_store: bool = False
    # The ID of its statement, if the sync lists that. gcache has then proved that the read cannot write.
    admission: str = ""
    # Set if the result is to be stored.
    stamp: Stamp | None = None
    # For the report, unless there is an answer.
    outcome: str = "arguments"
    # Whether it was routed by its measured times, because it shares no sync.
    is_timed: bool = False
    # Whether it goes to the database, although it could have shared a sync.
    is_diverted: bool = False
    has_older_sync: bool = False
    # Whether the session needs no preparation.
    is_ready: bool = False
    # Whether the database has got it as a prepared statement, even if that failed.
    is_prepared: bool = False

    def look_up(self, find_store_key: Callable[[], Hashable]) -> Answer | None:
        """Returns None if the database is to run the read."""
        session, now = self.session, time.monotonic()
        client = session.client
        is_lagging = now < self.budget.lagging_until and client.is_serving and self.route.is_fast(self.key)
        if client.is_down() or now < self.budget.paused_until or is_lagging:
            return self._bypass("unavailable")
        self.is_ready = session.is_ready(now)
        if not self.is_ready and (cause := session.bypass_cause(now)):
            return self._bypass(cause)
        self.has_older_sync = freshness.is_synced()
        may_share = client.may_sync() and scopes.is_open()
        is_shared = may_share and (self.has_older_sync or self.budget.affords_sync(self.route.cost, now))
        if is_shared and client.store.limit:
            self.store_key = find_store_key()
        stored = client.stored(self.store_key)
        self.should_store = self.store_key is not None and self.route.should_store()
        skip = self.route.skips(self.key, now) if client.is_serving and not stored else ""
        if skip and not (skip == "declined" and client.store.limit and self._uses_sync(now)):
            return self._bypass(skip)
        if is_shared:
            return self._look_up_in_scope(stored, skip)
        self.has_older_sync = False
        return self._look_up_alone()

    def _uses_sync(self, now: float) -> bool:
        """Decides for a read that gcache would decline."""
        route, fills = self.route, self.session.may_fill and self.should_store
        gains = fills or (self.has_older_sync and route.plans.may_prepare(now) and self._can_prepare())
        if not (gains or self.budget.affords_miss()):
            # A read that has skipped the store may have been a hit, and would renew the deadline forever.
            if self.store_key is not None:
                route.cost.futile_until = now + FUTILE_SECONDS
            return False
        self.is_diverted = self.store_key is None or not (self.has_older_sync or fills)
        return not self.is_diverted

    def _look_up_alone(self) -> Answer | None:
        """A hit needs a barrier of its own, which costs more than a cheap statement."""
        self.is_timed, started_at = True, time.monotonic()
        if self.session.client.is_serving and self.key not in self.route.slow and not self.route.cost.prefers_cache():
            self.is_diverted = True
            return self._bypass(self.route.cause or "direct")
        if not (self.bind() and self._prepare() and (statement := self._bind())):
            return None
        if answer := self._query(statement, "now"):
            freshness.invalidate()  # The result can be newer than the last sync.
        self.route.cost.record_cache(time.monotonic() - started_at, answer)
        return answer

    def _look_up_in_scope(self, stored: Entry | None, skip: str) -> Answer | None:
        session, client = self.session, self.session.client
        if not ((stored or self.bind()) and self._prepare()):
            return None
        if not self.has_older_sync:
            sent_at, is_synced = time.monotonic(), client.sync()
            self.budget.record_sync(sent_at, now := time.monotonic())
            if not is_synced:
                self.budget.record_decline("briefly", sent_at, now)
                is_futile = skip or client.is_down() or now < self.budget.paused_until
                return self._bypass(skip or "unavailable") if is_futile else self._look_up_alone()
            stored = client.stored(self.store_key) if session.keep_alive() else None
        if stored:
            self.route.record_store_hit(stored.size)
            self.budget.record_answer()
            return Answer(stored, is_hit=True)
        if not (statement := self._bind()) or (self.store_key is not None and not self._apply_recipe(statement, skip)):
            return None
        # gcache declines the statements whose results other processes have rarely loaded.
        answer = self._bypass(skip) if skip else self._query(statement, client.store.cursor.position)
        if answer:
            self.budget.record_answer()
        return answer

    def _apply_recipe(self, statement: Statement, skip: str) -> bool:
        """Sets the admission and the stamp. Returns whether gcache may have the statement."""
        client = self.session.client
        # With inlined values, each read would need a request.
        if (recipe := client.recipe(statement, may_ask=self.should_store)) is None:
            self.outcome = "unavailable" if client.is_down() else "unmatched"
            self.route.record_advice(self.key, "arguments", self.outcome)
            return False
        if recipe.get("statement") in client.store.cursor.statements:
            self.admission = recipe["statement"]
        if self.should_store:
            self.route.record_fill(has_own_sync=bool(skip) and not self.has_older_sync)
            if self.admission and (tags := recipes.tags_of(recipe, statement.arguments)) is not None:
                size = len(statement.arguments), statement.argument_bytes
                self.stamp = client.store.stamp(self.admission, tags, *size)
        return True

    def _bypass(self, outcome: str) -> Answer | None:
        self.outcome = outcome
        return None

    def _prepare(self) -> bool:
        # Another step may follow a wait.
        self.outcome, self.is_ready = "" if self.is_ready else self.session.prepare(self.zone), False
        return not self.outcome

    def _bind(self) -> Statement | None:
        statement, expected = self.bind(), self.session.client.session()
        self.outcome = "arguments" if expected else "unavailable"
        return statement if statement and expected and statement.fits(expected) else None

    def _query(self, statement: Statement, after: str) -> Answer | None:
        session, route, sent_at = self.session, self.route, time.monotonic()
        self.outcome = "unavailable"
        epoch = session.client.store.cursor.epoch if self.stamp else ""
        answer = session.query(statement, after, epoch, route.is_fast(self.key))
        route.record_advice(self.key, answer.skip, "" if answer else answer.outcome)
        seconds = time.monotonic() - sent_at
        if not answer:
            self.budget.record_decline(answer.skip, sent_at, sent_at + seconds)
            return self._bypass(answer.outcome)
        route.cost.record_outcome(answer.outcome)
        if answer.load_seconds is not None or not answer.is_hit:
            route.record_time(self.key, seconds if answer.load_seconds is None else answer.load_seconds)
        # The wait has already applied the timeout to a load that reports its time.
        if seconds > session.timeouts.statement and (answer.is_hit or answer.load_seconds is None):
            return None
        session.keep_alive()
        return answer

    def _can_prepare(self) -> bool:
        session = self.session
        if not (self.is_preparable and session.may_fill and session.prepared.is_possible()):
            return False
        return session.timeouts.statement >= MIN_STATEMENT_TIMEOUT and self.key not in self.route.slow

    def run_prepared(self) -> Any:
        """libpq's result, if a miss of the store has run as a prepared statement."""
        session, plans, sent_at = self.session, self.route.plans, time.monotonic()
        if not (self.admission and self._can_prepare() and session.client.is_serving and (statement := self.bind())):
            return None
        key = self.admission, digest(statement.text), self.zone
        if not (session.prepared.is_due(key, statement) and plans.should_prepare(sent_at)):
            return None
        self.is_prepared, cancelled = True, Cancellation()
        session.cancelled = cancelled
        result, now = session.prepared.run(key, statement, lambda: cancelled.is_set), time.monotonic()
        plans.record_prepared(now - sent_at if result else math.inf, now)
        return result

    def store_answer(self, answer: Answer) -> None:
        """Called once gcache's answer has been decoded. It keeps its age."""
        if self.stamp and not isinstance(answer.result, Entry):
            stamp = self.stamp._replace(age=answer.age_seconds)
            self.route.record_copy(self.session.client.store.put(self.store_key, stamp, answer.result))

    def store_result(self, result: Any) -> None:
        """Called with libpq's result of a read that had no answer."""
        session, store = self.session, self.session.client.store
        is_small = result.ntuples * result.nfields <= MAX_STORED_VALUES
        if self.stamp and is_small and session.may_fill and session.zone == self.zone:
            contents = results.copy(result, limit := store.max_result_bytes)
            self.route.record_copy(store.put(self.store_key, self.stamp, contents) if contents else limit)
