"""The parts that all traces share: requests, visits, Zipf popularity and a vocabulary."""

import random
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, product
from typing import Any, Generic, NamedTuple, TypeVar

CONCURRENT_VISITS = 20
MEAN_REQUESTS_PER_VISIT = 10
SYLLABLES = "bor dak fen gil hum jat kor lum nix paz".split()
WORDS = ["".join(parts) for parts in product(SYLLABLES, repeat=3)]

T = TypeVar("T")


class Visit(NamedTuple):
    """One browser session."""

    number: int
    user: int | None


class Request(NamedTuple):
    visit: Visit
    # A path, or the name of a GraphQL operation.
    target: str
    # A form, or GraphQL variables.
    data: Mapping[str, Any] = {}
    is_write: bool = False
    # The product or topic whose background writes the response must show.
    subject: int | None = None


class Zipf(Generic[T]):
    """Draws the item of rank n with a probability proportional to 1/n."""

    def __init__(self, ranked: Sequence[T]) -> None:
        self.ranked = ranked
        self._weights = list(accumulate(1 / rank for rank in range(1, len(ranked) + 1)))

    def draw(self, rng: random.Random) -> T:
        return rng.choices(self.ranked, cum_weights=self._weights)[0]


def shuffled(items: Sequence[T]) -> Zipf[T]:
    """Ranks the items in an arbitrary order, which is the same for every seed."""
    return Zipf(random.Random(0).sample(items, len(items)))


def page_number(rng: random.Random, pages: int) -> int:
    return Zipf(range(1, pages + 1)).draw(rng)


def visits(rng: random.Random, mix: dict[str, int], users: int, signed_in: float) -> Iterator[tuple[Visit, str]]:
    """Interleaves visits, and gives each request a kind. Every `sum(mix.values())` requests have exactly this mix."""
    accounts, active = shuffled(range(1, users + 1)), list[Visit]()

    def begin(number: int) -> Visit:
        if rng.random() >= signed_in:
            return Visit(number, None)
        while (user := accounts.draw(rng)) in [visit.user for visit in active]:
            pass
        return Visit(number, user)

    for number in range(CONCURRENT_VISITS):
        active.append(begin(number))
    while True:
        for kind in rng.sample(list(mix), sum(mix.values()), counts=list(mix.values())):
            slot = rng.randrange(CONCURRENT_VISITS)
            if rng.random() < 1 / MEAN_REQUESTS_PER_VISIT:
                number += 1
                active[slot] = begin(number)
            yield active[slot], kind
