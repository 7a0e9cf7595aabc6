"""Generates the shop's database, image and search index."""

import json
import random
from collections import defaultdict
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from statistics import fmean
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management import call_command

from .workload import DEPARTMENTS, PRODUCTS, SHELVES, USERS, WORDS, variants


def generate() -> None:
    call_command("migrate", verbosity=0)
    rng = random.Random(1)
    rows: dict[Any, list[Any]] = defaultdict(list)

    def create(model: str, **fields: object) -> Any:
        return apps.get_model(model).objects.create(**fields)

    def add(model: str, **fields: object) -> Any:
        row = apps.get_model(model)(**fields)
        rows[type(row)].append(row)
        return row

    def text(words: int) -> str:
        return " ".join(rng.choices(WORDS, k=words)).capitalize()

    Path(settings.MEDIA_ROOT).mkdir()
    import_module("PIL.Image").new("RGB", (600, 600)).save(Path(settings.MEDIA_ROOT, "item.jpg"))
    users = [add("auth.User", username=f"user{number}", email=f"user{number}@example.com") for number in range(USERS)]
    partner, books = create("partner.Partner", name="Warehouse"), create("catalogue.ProductClass", name="Book")
    attributes = [
        create("catalogue.ProductAttribute", product_class=books, name=name, code=name)
        for name in ("author", "publisher", "binding")
    ]
    category = import_module("oscar.apps.catalogue.categories").create_from_breadcrumbs
    shelves = [category(f"Department {n // SHELVES} > Shelf {n % SHELVES}") for n in range(DEPARTMENTS * SHELVES)]
    sale = create("offer.Range", name="Sale")
    sale.included_categories.add(*shelves[:SHELVES])
    condition = create("offer.Condition", range=sale, type="Count", value=1)
    benefit = create("offer.Benefit", range=sale, type="Percentage", value=10)
    create("offer.ConditionalOffer", name="Sale", condition=condition, benefit=benefit)
    for pk in range(1, PRODUCTS + 1):
        product = add("catalogue.Product", pk=pk, upc=pk, slug="item", title=text(3), product_class=books)
        product.description, product.structure = text(60), "parent" if variants(pk) else "standalone"
        for child in variants(pk):
            add("catalogue.Product", pk=child, upc=child, slug="item", title=text(1), structure="child", parent_id=pk)
        for item in variants(pk) or [pk]:
            stock = add("partner.StockRecord", product_id=item, partner=partner, partner_sku=item)
            stock.price, stock.num_in_stock = Decimal(rng.randint(300, 9000)) / 100, rng.randint(20, 99)
        add("catalogue.ProductCategory", product=product, category=rng.choice(shelves))
        add("catalogue.ProductImage", product=product, original="item.jpg")
        add("analytics.ProductRecord", product=product)
        for attribute in attributes:
            add("catalogue.ProductAttributeValue", product=product, attribute=attribute, value_text=text(2))
        for rank, other in enumerate(rng.sample(range(1, PRODUCTS + 1), rng.choice([0, 0, 0, 3]))):
            add("catalogue.ProductRecommendation", primary=product, recommendation_id=other, ranking=rank)
        scores = {user: rng.randint(1, 5) for user in rng.sample(range(USERS), rng.choice([0, 0, 1, 2, 3, 6]))}
        product.rating = fmean(scores.values()) if scores else None
        for user, score in scores.items():
            add("reviews.ProductReview", product=product, user=users[user], score=score, title=text(3), body=text(30))
    for model, objects in rows.items():
        model.objects.bulk_create(objects, batch_size=1000)
    links = rows[apps.get_model("catalogue.ProductCategory")]
    documents = [(link.product.pk, link.product.title.lower(), link.category.pk) for link in links]
    settings.HAYSTACK_CONNECTIONS["default"]["PATH"].write_text(json.dumps(documents))
