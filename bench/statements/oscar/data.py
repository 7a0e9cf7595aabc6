"""Generates the shop's database, image and search index."""

import json
from importlib import import_module
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.test import Client

from ..django_rows import START, execute, insert, insert_users
from .sizes import DEPARTMENTS, PARENT_INTERVAL, PRODUCTS, SHELVES, USERS, VARIANTS

ATTRIBUTES = ["author", "publisher", "binding", "language", "series", "printing"]
EACH_PRODUCT = f"generate_series(1, {PRODUCTS}) n"


def create(model: str, **fields: object) -> Any:
    return apps.get_model(model).objects.create(**fields)


def insert_products(shelves: list[int]) -> None:
    common = {"slug": "'item'", "date_created": f"{START} + n * interval '1 minute'"}
    structure = f"CASE mod(n, {PARENT_INTERVAL}) WHEN 0 THEN 'parent' ELSE 'standalone' END"
    texts = {"title": "words('title' || n, 3)", "description": "words('text' || n, 60)", "structure": structure}
    insert("catalogue.Product", EACH_PRODUCT, id="n", upc="n", product_class_id="1", **common, **texts)
    children = f"""generate_series({PARENT_INTERVAL}, {PRODUCTS}, {PARENT_INTERVAL}) parent,
        generate_series({PRODUCTS} + parent, {PRODUCTS + VARIANTS - 1} + parent) n"""
    texts = {"title": "words('title' || n, 1)", "structure": "'child'"}
    insert("catalogue.Product", children, id="n", upc="n", parent_id="parent", **common, **texts)
    stock = {"price": "3 + pick('price' || id, 9000) / 100.0", "num_in_stock": "50 + pick('stock' || id, 50)"}
    sold = "catalogue_product WHERE structure <> 'parent'"
    insert("partner.StockRecord", sold, product_id="id", partner_id="1", partner_sku="id", **stock)
    shelf = f"(ARRAY{shelves})[1 + pick('shelf' || n, {len(shelves)})]"
    insert("catalogue.ProductCategory", EACH_PRODUCT, product_id="n", category_id=shelf)
    insert("catalogue.ProductImage", EACH_PRODUCT, product_id="n", original="'item.jpg'")
    insert("analytics.ProductRecord", EACH_PRODUCT, product_id="n")
    values, value = f"{EACH_PRODUCT}, generate_series(1, {len(ATTRIBUTES)}) a", "words(n || '/' || a, 2)"
    insert("catalogue.ProductAttributeValue", values, product_id="n", attribute_id="a", value_text=value)
    related = f"{EACH_PRODUCT}, generate_series(1, 3) rank WHERE pick('related' || n, 4) = 0"
    other = f"1 + mod(n + 997 * rank, {PRODUCTS})"
    insert("catalogue.ProductRecommendation", related, primary_id="n", recommendation_id=other, ranking="rank")


def insert_reviews() -> None:
    insert(
        "reviews.ProductReview",
        f"{EACH_PRODUCT}, generate_series(1, (ARRAY[0, 0, 1, 2, 3, 6])[1 + pick('reviews' || n, 6)]) r",
        product_id="n",
        user_id=f"1 + mod(n * 31 + r, {USERS})",
        score="1 + pick(n || '/' || r, 5)",
        title="words(n || 'title' || r, 3)",
        body="words(n || 'body' || r, 30)",
        date_created=f"{START} + (n + r) * interval '1 minute'",
    )
    execute("""UPDATE catalogue_product SET rating = mean
        FROM (SELECT product_id, avg(score) AS mean FROM reviews_productreview GROUP BY 1) r WHERE id = product_id""")


def generate() -> None:
    call_command("migrate", verbosity=0)
    Path(settings.MEDIA_ROOT).mkdir()
    import_module("PIL.Image").new("RGB", (600, 600)).save(Path(settings.MEDIA_ROOT, "item.jpg"))
    create("partner.Partner", name="Warehouse")
    books = create("catalogue.ProductClass", name="Book")
    for name in ATTRIBUTES:
        create("catalogue.ProductAttribute", product_class=books, name=name, code=name)
    category = import_module("oscar.apps.catalogue.categories").create_from_breadcrumbs
    shelves = [category(f"Department {n // SHELVES} > Shelf {n % SHELVES}") for n in range(DEPARTMENTS * SHELVES)]
    sale = create("offer.Range", name="Sale")
    sale.included_categories.add(*shelves[:SHELVES])
    condition = create("offer.Condition", range=sale, type="Count", value=1)
    benefit = create("offer.Benefit", range=sale, type="Percentage", value=10)
    create("offer.ConditionalOffer", name="Sale", condition=condition, benefit=benefit)
    insert_users(USERS)
    insert_products([shelf.pk for shelf in shelves])
    insert_reviews()
    links = apps.get_model("catalogue.ProductCategory").objects.order_by("product_id")
    documents = list(links.values_list("product_id", "product__title", "category_id"))
    settings.HAYSTACK_CONNECTIONS["default"]["PATH"].write_text(json.dumps(documents))
    # Renders the thumbnails, so that the sides can share the media directory.
    browser = Client()
    browser.post("/basket/add/1/", {"quantity": 1})
    for path in "/catalogue/", "/catalogue/item_1/", "/catalogue/item_1/reviews/", "/basket/":
        browser.get(path)
