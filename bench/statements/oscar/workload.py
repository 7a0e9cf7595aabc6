"""The shop's trace and background writes."""

import random
from collections.abc import Iterator

from ..application import Write
from ..trace import WORDS, Request, Visit, page_number, shuffled, visits
from .sizes import DEPARTMENTS, PARENT_INTERVAL, PRODUCTS, SHELVES, USERS, VARIANTS

# Requests of each kind per hundred. The last two write.
MIX = {"product": 45, "category": 25, "catalogue": 8, "search": 5, "reviews": 4, "basket": 6, "account": 2}
MIX |= {"add": 4, "review": 1}
SIGNED_IN = 1 / 3
POPULAR_PRODUCTS = shuffled(range(1, PRODUCTS + 1))
WRITES = [
    Write(
        7, "UPDATE partner_stockrecord SET num_in_stock = {number} WHERE product_id = {subject}", r"\((\d+) available"
    ),
    Write(1, "UPDATE partner_stockrecord SET price = price + 0.01 WHERE product_id = {subject}"),
    Write(1, "UPDATE catalogue_product SET description = description || ' {number}' WHERE id = {subject}"),
    Write(
        1,
        """DELETE FROM catalogue_productattributevalue WHERE product_id = {subject} AND attribute_id = 6;
        INSERT INTO catalogue_productattributevalue (product_id, attribute_id, value_text)
        VALUES ({subject}, 6, 'Print {number}')""",
        r"Print (\d+)",
    ),
]


def variants(product: int) -> range:
    return range(0) if product % PARENT_INTERVAL else range(PRODUCTS + product, PRODUCTS + product + VARIANTS)


def show(product: int) -> Request:
    """The page of a product with variants shows no stock."""
    return Request(Visit(-1, None), f"/catalogue/item_{product}/", subject=None if variants(product) else product)


def trace(seed: int) -> Iterator[Request]:
    rng, terms = random.Random(seed), shuffled(WORDS)
    shelves = ["", *(f"/shelf-{shelf}" for shelf in range(SHELVES))]
    slugs = [f"department-{department}{shelf}" for department in range(DEPARTMENTS) for shelf in shelves]
    categories = shuffled([f"{slug}_{pk}" for pk, slug in enumerate(slugs, 1)])
    for visit, kind in visits(rng, MIX, USERS, SIGNED_IN):
        product = POPULAR_PRODUCTS.draw(rng)
        page, item = show(product), rng.choice(variants(product) or [product])
        review = {"title": "New", "body": "Fine", "score": rng.randint(1, 5), "name": "Ann", "email": "ann@example.com"}
        yield {
            "product": page._replace(visit=visit),
            "category": Request(visit, f"/catalogue/category/{categories.draw(rng)}/?page={page_number(rng, 5)}"),
            "catalogue": Request(visit, f"/catalogue/?page={page_number(rng, 20)}"),
            "search": Request(visit, f"/search/?q={terms.draw(rng)}"),
            "reviews": Request(visit, f"{page.target}reviews/"),
            "basket": Request(visit, "/basket/"),
            "account": Request(visit, "/accounts/orders/" if visit.user else "/accounts/login/"),
            "add": Request(visit, f"/basket/add/{item}/", {"quantity": 1}, is_write=True),
            "review": Request(visit, f"{page.target}reviews/add/", review, is_write=True),
        }[kind]
