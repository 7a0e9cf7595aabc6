"""The wiki's trace, and the writes of its checks."""

import random
from collections.abc import Iterator
from datetime import timedelta
from itertools import pairwise

from ..application import Write
from ..trace import WORDS, Request, Visit, Zipf, page_number, shuffled, visits
from .sizes import FIRST_DAY, PAGES, REVISIONS, REVISIONS_PER_DAY, SECTIONS, SPACES, USERS

# Requests of each kind per hundred: by a foreign key, by a range, the first rows in an order, and writes.
MIX = {"page": 25, "children": 15, "history": 10, "space": 10, "contributions": 5}
MIX |= {"index": 10, "archive": 5}
MIX |= {"new": 10, "recent": 5}
MIX |= {"edit": 4, "profile": 1}
POPULAR_PAGES = shuffled(range(1, PAGES + 1))
WRITES = [
    Write(1, "UPDATE joins_page SET notice = 'Notice {number}' WHERE id = {subject}", r"Notice (\d+)"),
    Write(
        1,
        """UPDATE auth_user SET email = 'owner{number}@example.com'
        WHERE id = (SELECT owner_id FROM joins_page WHERE id = {subject})""",
        r"owner(\d+)@",
    ),
]


def show(page: int) -> Request:
    return Request(Visit(-1, None), f"/page/{page}/", subject=page)


def trace(seed: int) -> Iterator[Request]:
    rng, users = random.Random(seed), Zipf(range(1, USERS + 1))
    spaces, sections = shuffled(range(1, SPACES + 1)), shuffled(range(1, SECTIONS + 1))
    ranges = shuffled([f"{first}/{last}" for first, last in pairwise(WORDS[::4])])
    # The latest days are the most popular.
    days = Zipf([FIRST_DAY + timedelta(days) for days in reversed(range(REVISIONS // REVISIONS_PER_DAY))])
    for visit, kind in visits(rng, MIX, USERS, signed_in=0):
        page, user, number = POPULAR_PAGES.draw(rng), users.draw(rng), page_number(rng, 5)
        revision = {"author": user, "comment": " ".join(rng.choices(WORDS, k=4))}
        revision["text"] = " ".join(rng.choices(WORDS, k=30))
        yield {
            "page": show(page)._replace(visit=visit),
            "children": Request(visit, f"/page/{sections.draw(rng)}/children/"),
            "history": Request(visit, f"/page/{page}/history/"),
            "space": Request(visit, f"/space/{spaces.draw(rng)}/?page={number}"),
            "contributions": Request(visit, f"/user/{user}/"),
            "index": Request(visit, f"/index/{ranges.draw(rng)}/"),
            "archive": Request(visit, f"/archive/{days.draw(rng)}/"),
            "new": Request(visit, f"/new/?page={number}"),
            "recent": Request(visit, f"/recent/?page={number}"),
            "edit": Request(visit, f"/page/{page}/edit/", revision, is_write=True),
            "profile": Request(visit, f"/user/{user}/edit/", {"name": rng.choice(WORDS)}, is_write=True),
        }[kind]
