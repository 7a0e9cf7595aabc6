"""Generates the wiki's database."""

from django.core.management import call_command

from ..django_rows import execute, insert, insert_users
from .sizes import FIRST_DAY, LINKS, PAGES, REVISIONS, REVISIONS_PER_DAY, SECTIONS, SPACES, USERS

CURRENT = """UPDATE joins_page SET current_id = last
FROM (SELECT page_id, max(id) AS last FROM joins_revision GROUP BY 1) r WHERE id = page_id"""


def generate() -> None:
    call_command("migrate", verbosity=0)
    # The wiki has no migrations, and its tables refer to those that have.
    call_command("migrate", run_syncdb=True, verbosity=0)
    insert_users(USERS)
    # A few users write most revisions.
    user = f"1 + pick('user' || n, 1 + pick('bound' || n, {USERS}))"
    created = f"timestamptz '{FIRST_DAY}Z' + (n - 1) * interval '1 day' / {REVISIONS_PER_DAY}"
    insert("joins.Space", f"generate_series(1, {SPACES}) n", id="n", name="'Space ' || n")
    parent = f"CASE WHEN n > {SECTIONS} THEN 1 + pick('parent' || n, {SECTIONS}) END"
    insert(
        "joins.Page",
        f"(SELECT n, {parent} AS parent FROM generate_series(1, {PAGES}) n) pages",
        id="n",
        space_id=f"1 + mod(coalesce(parent, n), {SPACES})",
        parent_id="parent",
        owner_id=user,
        title="words('title' || n, 3)",
        created=created,
    )
    # The first revisions create the pages.
    page = f"CASE WHEN n > {PAGES} THEN 1 + pick('page' || n, {PAGES}) ELSE n END"
    insert(
        "joins.Revision",
        f"(SELECT n, {page} AS page FROM generate_series(1, {REVISIONS}) n) revisions ORDER BY n",
        id="n",
        page_id="page",
        previous_id="lag(n) OVER (PARTITION BY page ORDER BY n)",
        author_id=f"CASE WHEN pick('anonymous' || n, 10) > 0 THEN {user} END",
        comment="words('comment' || n, 4)",
        text="words('text' || n, 30)",
        created=created,
    )
    execute(CURRENT)
    source, target = f"1 + mod(n, {PAGES})", f"1 + pick('target' || n, {PAGES})"
    insert("joins.Link", f"generate_series(1, {LINKS}) n", source_id=source, target_id=target)
