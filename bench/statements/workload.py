"""The shop's dimensions, and seeded traces of its visitors' requests."""

import random
from collections.abc import Iterator
from typing import NamedTuple

PRODUCTS = 2000
DEPARTMENTS = 6
SHELVES = 5
USERS = 200
WORDS = [first + second for first in "sun sea oak red fox elm sky ash".split() for second in "wood fall ford".split()]
CONCURRENT_VISITS = 10
MEAN_PAGES_PER_VISIT = 10
# Requests of each kind per hundred. The last three write.
MIX = {"product": 45, "category": 25, "catalogue": 8, "search": 5, "reviews": 4, "basket": 6, "account": 2}
MIX |= {"add": 3, "review": 1, "stock": 1}


class Request(NamedTuple):
    kind: str
    path: str
    visit: int = -1
    user: int | None = None
    form: dict[str, object] | None = None


def variants(product: int) -> range:
    """Every tenth product has three variants."""
    return range(0) if product % 10 else range(PRODUCTS + product, PRODUCTS + product + 3)


def product_path(product: int) -> str:
    return f"/catalogue/item_{product}/"


def trace(seed: int) -> Iterator[Request]:
    rng = random.Random(seed)
    by_popularity = rng.sample(range(1, PRODUCTS + 1), PRODUCTS)
    shelves = ["", *(f"/shelf-{shelf}" for shelf in range(SHELVES))]
    slugs = [f"department-{department}{shelf}" for department in range(DEPARTMENTS) for shelf in shelves]
    categories = rng.sample([f"{slug}_{pk}" for pk, slug in enumerate(slugs, 1)], len(slugs))
    visits = list(range(CONCURRENT_VISITS))

    def zipf(count: int) -> int:
        return rng.choices(range(count), [1 / rank for rank in range(1, count + 1)])[0]

    while True:
        for kind in rng.sample(list(MIX), 100, counts=list(MIX.values())):
            slot = rng.randrange(len(visits))
            if rng.random() < 1 / MEAN_PAGES_PER_VISIT:
                visits[slot] = max(visits) + 1
            user = None if visits[slot] % 3 else 1 + visits[slot] % USERS
            product = by_popularity[zipf(PRODUCTS)]
            item = rng.choice(variants(product) or [product])
            paths = {
                "product": product_path(product),
                "category": f"/catalogue/category/{categories[zipf(len(categories))]}/?page={1 + zipf(3)}",
                "catalogue": f"/catalogue/?page={1 + zipf(10)}",
                "search": f"/search/?q={WORDS[zipf(len(WORDS))]}",
                "reviews": f"{product_path(product)}reviews/",
                "basket": "/basket/",
                "account": "/accounts/orders/" if user else "/accounts/login/",
                "add": f"/basket/add/{item}/",
                "review": f"{product_path(product)}reviews/add/",
                "stock": f"/stock/{item}/",
            }
            forms: dict[str, dict[str, object]] = {
                "add": {"quantity": 1},
                "review": dict(title="New", body="Fine", score=rng.randint(1, 5), name="Ann", email="ann@example.com"),
                "stock": {"count": rng.randint(20, 99)},
            }
            yield Request(kind, paths[kind], visits[slot], user, forms.get(kind))
