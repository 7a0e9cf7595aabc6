"""The storefront's trace, and background writes that also update the search index, as Vendure's worker would."""

import random
from collections.abc import Iterator

from ..application import Write
from ..trace import WORDS, Request, Visit, page_number, shuffled, visits
from .sizes import CUSTOMERS, FACETS, PRODUCTS, VALUES_PER_FACET, VARIANTS

# Requests of each kind per hundred. The last one writes.
MIX = {"product": 40, "collection": 18, "filter": 4, "search": 3, "menu": 10, "cart": 15, "account": 5, "add": 5}
SIGNED_IN = 1 / 3
PRODUCTS_PER_PAGE = 24
POPULAR_PRODUCTS = shuffled(range(1, PRODUCTS + 1))
ITS_VARIANTS = '(SELECT id FROM product_variant WHERE "productId" = {subject})'
WRITES = [
    Write(8, f'UPDATE stock_level SET "stockOnHand" = {{number}} WHERE "productVariantId" IN {ITS_VARIANTS}'),
    Write(
        1,
        f"""UPDATE product_variant_price SET price = {{number}} WHERE "variantId" IN {ITS_VARIANTS};
        UPDATE search_index_item SET price = {{number}}, "priceWithTax" = {{number}} * 1.2
        WHERE "productVariantId" IN {ITS_VARIANTS}""",
        r'"price":(\d+)',
    ),
    Write(
        1,
        f"""UPDATE product_translation SET description = 'Edition {{number}}' WHERE "baseId" = {{subject}};
        UPDATE search_index_item SET description = 'Edition {{number}}' WHERE "productVariantId" IN {ITS_VARIANTS}""",
        r"Edition (\d+)",
    ),
]


def show(product: int) -> Request:
    return Request(Visit(-1, None), "Product", {"slug": f"product-{product}"}, subject=product)


def trace(seed: int) -> Iterator[Request]:
    rng, terms, values = random.Random(seed), shuffled(WORDS), shuffled(range(1, FACETS * VALUES_PER_FACET + 1))
    for visit, kind in visits(rng, MIX, CUSTOMERS, SIGNED_IN):
        product, slug = POPULAR_PRODUCTS.draw(rng), f"collection-{1 + values.draw(rng)}"
        skip = PRODUCTS_PER_PAGE * (page_number(rng, 5) - 1)
        yield {
            "product": show(product)._replace(visit=visit),
            "collection": Request(visit, "Collection", {"slug": slug, "skip": skip}),
            "filter": Request(visit, "Collection", {"slug": slug, "skip": 0, "filters": [{"and": values.draw(rng)}]}),
            "search": Request(visit, "Search", {"term": terms.draw(rng)}),
            "menu": Request(visit, "Menu"),
            "cart": Request(visit, "Cart"),
            "account": Request(visit, "Account"),
            "add": Request(visit, "Add", {"variant": product * VARIANTS - rng.randrange(VARIANTS)}, is_write=True),
        }[kind]
