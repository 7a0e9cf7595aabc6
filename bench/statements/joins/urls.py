"""The wiki's views and routes."""

from datetime import UTC, datetime, timedelta

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path

from .models import Link, Page, Revision

PER_PAGE = 20


def listing(request: HttpRequest, template: str, rows: QuerySet[Model]) -> HttpResponse:
    start = (int(request.GET.get("page", 1)) - 1) * PER_PAGE
    return render(request, template, {"rows": rows[start : start + PER_PAGE]})


def page(request: HttpRequest, pk: int) -> HttpResponse:
    shown = get_object_or_404(Page.objects.select_related("space", "owner", "current__author"), pk=pk)
    links = Link.objects.filter(source=shown).select_related("target__space", "target__current__author")
    return render(request, "page.html", {"page": shown, "links": links.order_by("id")})


def children(request: HttpRequest, pk: int) -> HttpResponse:
    pages = Page.objects.filter(parent=pk).select_related("owner", "current__author")
    return render(request, "children.html", {"rows": pages.order_by("title", "id")})


def history(request: HttpRequest, pk: int) -> HttpResponse:
    revisions = Revision.objects.filter(page=pk).select_related("author", "previous__author")
    return listing(request, "history.html", revisions.order_by("-id"))


def contributions(request: HttpRequest, pk: int) -> HttpResponse:
    revisions = Revision.objects.filter(author=pk).select_related("page__space", "author")
    return listing(request, "changes.html", revisions.order_by("-id"))


def archive(request: HttpRequest, date: str) -> HttpResponse:
    start = datetime.fromisoformat(date).replace(tzinfo=UTC)
    revisions = Revision.objects.filter(created__gte=start, created__lt=start + timedelta(days=1))
    return render(request, "changes.html", {"rows": revisions.select_related("page__space", "author").order_by("id")})


def recent(request: HttpRequest) -> HttpResponse:
    revisions = Revision.objects.select_related("page__space", "author")
    return listing(request, "changes.html", revisions.order_by("-created", "-id"))


def pages(request: HttpRequest, order: str, **filters: object) -> HttpResponse:
    found = Page.objects.filter(**filters).select_related("space", "parent", "current__author")
    return listing(request, "pages.html", found.order_by(order, "id"))


@transaction.atomic
def edit(request: HttpRequest, pk: int) -> HttpResponse:
    edited, form = get_object_or_404(Page.objects.select_for_update(), pk=pk), request.POST
    edited.current = Revision.objects.create(
        page=edited, previous=edited.current, author_id=form["author"], comment=form["comment"], text=form["text"]
    )
    edited.save(update_fields=["current"])
    return redirect(page, pk)


def profile(request: HttpRequest, pk: int) -> HttpResponse:
    user = get_object_or_404(User, pk=pk)
    user.first_name = request.POST["name"]
    user.save(update_fields=["first_name"])
    return redirect(contributions, pk)


urlpatterns = [
    path("page/<int:pk>/", page),
    path("page/<int:pk>/children/", children),
    path("page/<int:pk>/history/", history),
    path("page/<int:pk>/edit/", edit),
    path("user/<int:pk>/", contributions),
    path("user/<int:pk>/edit/", profile),
    path("space/<int:space>/", pages, {"order": "title"}),
    path("index/<title__gte>/<title__lte>/", pages, {"order": "title"}),
    path("new/", pages, {"order": "-created"}),
    path("archive/<date>/", archive),
    path("recent/", recent),
]
