"""Changes a row with SQLAlchemy, and checks that gcache serves the new value."""

import os
from unittest import TestCase

import gcache
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker

engine = create_engine(os.environ["DATABASE_URL"].replace("postgres://", "postgresql+psycopg://"))
sessions = sessionmaker(engine)
raises = TestCase().assertRaisesRegex

assert gcache.get("scores", "nobody") is None
with raises(RuntimeError, "no-such-group"):
    gcache.get("nowhere", "Tom")
# The empty key fails with 400 inside a 200 response.
with raises(RuntimeError, "status 400"):
    gcache.invalidate("scores", ["Ada", ""])

before = int(gcache.get("scores", "Tom"))
change = text("UPDATE scores SET score = score + 1 WHERE name = 'Tom'")
with raises(ValueError, "roll back"), gcache.transaction(sessions, "scores") as (session, changed):
    session.execute(change)
    changed.append("Tom")
    raise ValueError("roll back")
with gcache.transaction(sessions, "scores") as (session, changed):
    session.execute(change)
    changed.append("Tom")
    assert int(gcache.get("scores", "Tom")) == before
assert int(gcache.get("scores", "Tom")) == before + 1
