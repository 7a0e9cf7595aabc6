"""A Haystack backend that stands in for a search server, from which Oscar takes the product IDs of its listings.

Haystack's simple backend cannot filter by category, and Whoosh would dominate the latency of a page.
"""

import json
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

from django.conf import settings

backends: Any = import_module("haystack.backends")
models: Any = import_module("haystack.models")


@cache
def documents() -> Any:
    return json.loads(settings.HAYSTACK_CONNECTIONS["default"]["PATH"].read_text())


@cache
def matches(word: str, categories: frozenset[int]) -> list[int]:
    return [pk for pk, title, shelf in documents() if word in title and (not categories or shelf in categories)]


def conditions(node: Any) -> Iterator[tuple[str, Any]]:
    for child in node.children:
        yield from [child] if isinstance(child, tuple) else conditions(child)


class Query(backends.BaseSearchQuery):  # type: ignore[misc]
    def build_query(self) -> dict[str, Any]:
        return dict(conditions(self.query_filter))


class Backend(backends.BaseSearchBackend):  # type: ignore[misc]
    def search(self, query: dict[str, Any], start_offset: int = 0, end_offset: int | None = None, **_: Any) -> object:
        found = matches(str(query.get("content", "")), frozenset(query.get("category__in", ())))
        results = [models.SearchResult("catalogue", "product", str(pk), 1) for pk in found[start_offset:end_offset]]
        return {"results": results, "hits": len(found)}

    def update(self, index: Any, products: Any, commit: bool = True) -> None:
        """Runs the indexer's queries. The trace changes no title or category, so the documents stay valid."""
        for product in products:
            index.full_prepare(product)


class Engine(backends.BaseEngine):  # type: ignore[misc]
    backend, query = Backend, Query
