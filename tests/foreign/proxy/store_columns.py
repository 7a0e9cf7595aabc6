"""A stored reply outlasts the updates of columns that its read does not use, and no others."""

import contextlib

from testkit import until

from .site import is_hit, scenario

TABLES = """SET ROLE app;
    CREATE TABLE topics (id int PRIMARY KEY, forum int, title text, body text, views int, score float8, "größe" int,
        doubled int GENERATED ALWAYS AS (views * 2) STORED, page xml);
    INSERT INTO topics SELECT n, n % 2, 'title', (SELECT string_agg(md5(m::text), '') FROM generate_series(1, 900) m),
        n, 0.3, 0 FROM generate_series(1, 4) n;
    CREATE TABLE forums (forum int PRIMARY KEY, views int, to_json text);
    UPDATE topics SET page = '<?xml version="1.0"?><a/>';
    INSERT INTO forums SELECT n, n FROM generate_series(0, 99) n;
    CREATE TABLE drafts (id int PRIMARY KEY, views int); CREATE TABLE old_drafts () INHERITS (drafts);
    CREATE TABLE keyed (id int PRIMARY KEY, views int);
    INSERT INTO old_drafts VALUES (1, 1); INSERT INTO keyed VALUES (1, 1);
    CREATE VIEW popular AS SELECT id, views AS n FROM topics;
    ALTER TABLE topics REPLICA IDENTITY FULL; ALTER TABLE forums REPLICA IDENTITY FULL;
    ALTER TABLE drafts REPLICA IDENTITY FULL; ALTER TABLE old_drafts REPLICA IDENTITY FULL;
    RESET ROLE"""
PUBLISH = """DO $$ BEGIN
    IF current_setting('server_version_num')::int >= 180000 THEN
        EXECUTE 'ALTER PUBLICATION gcache SET (publish_generated_columns = stored)';
    END IF; END $$;
    ALTER PUBLICATION gcache ADD TABLE topics, forums, drafts, keyed"""
VIEW = """UPDATE topics SET views = views + 1, "größe" = views, score = score + 5e-17,
        page = concat(CASE views % 2 WHEN 0 THEN '<?xml version="1.0"?>' END, '<a/>')::xml WHERE id = 1;
    UPDATE old_drafts SET views = views + 1; UPDATE keyed SET views = views + 1"""

UNAFFECTED = [
    "SELECT count(*) FROM topics",
    "SELECT title, body FROM topics WHERE forum = 1 ORDER BY id LIMIT 2",
    "SELECT f.*, public.topics.title FROM forums f JOIN public.topics USING (forum) ORDER BY id",
    "SELECT 1 FROM topics t JOIN forums f ON f.forum = t.forum WHERE f.views < 5 LIMIT 1",
    "SELECT EXISTS (SELECT FROM topics WHERE forum = 1)",
    "SELECT forum, max(id) FROM (SELECT forum, id FROM topics) t WHERE forum = 1 GROUP BY forum",
]

AFFECTED = [
    "SELECT sum(views) FROM topics",
    "SELECT sum(VIEWS) FROM topics t",
    "SELECT sum(t.views) FROM public.topics t, topics u",
    "SELECT sum(public.topics.views) FROM public.topics",
    "SELECT * FROM topics ORDER BY id",
    "SELECT t.* FROM topics t ORDER BY id",
    "SELECT t FROM topics t ORDER BY id",
    "SELECT (topics).views FROM topics ORDER BY id",
    "SELECT views(t) FROM topics t ORDER BY id",
    "SELECT t.to_json FROM topics t, forums f WHERE f.forum = 1 ORDER BY id",
    "SELECT sum(e) FROM topics t (a, b, c, d, e)",
    "SELECT sum(j.views) FROM (topics JOIN prices USING (id)) j",
    "SELECT sum(f.forum) FROM topics JOIN forums f USING (views)",
    "SELECT sum(f.forum) FROM topics JOIN forums f USING (views) AS j",
    "SELECT sum(f.other) FROM topics NATURAL JOIN (SELECT views, forum AS other FROM forums) f",
    "WITH t AS (TABLE topics) SELECT max(t::text) FROM t WHERE id = 1",
    "SELECT (SELECT max(t.views) FROM forums WHERE forum = 1) FROM topics t WHERE id = 1 GROUP BY t.id ORDER BY 1",
    "SELECT sum(doubled) FROM topics",
    'SELECT sum("größe") FROM topics',
    "SELECT page::text FROM topics ORDER BY id",
    "SELECT score FROM topics ORDER BY id",
    "SELECT sum(n) FROM popular",
    "SELECT sum(views) FROM drafts",
    "SELECT sum(d.views), count(o.id) FROM drafts d, old_drafts o",
    "SELECT sum(views) FROM keyed",
]

# An update moves its row to the end of the table.
ORDERED_BY_PLACE = [
    "SELECT id FROM topics",
    "SELECT EXISTS (SELECT FROM forums f WHERE f.forum = t.id AND t.id = 2) FROM topics t",
    "SELECT string_agg(id::text, ',') FROM topics GROUP BY title",
    "SELECT max(id) FROM (SELECT id FROM topics LIMIT 1) t",
    "SELECT ARRAY(SELECT id FROM topics) ORDER BY 1",
    "SELECT id, count(*) OVER (ROWS UNBOUNDED PRECEDING) FROM topics ORDER BY id",
]


@contextlib.contextmanager
def forum(site):
    site.sql(f"{TABLES}; {PUBLISH}")
    try:
        with site.storing(), site.connect() as wire, site.direct() as direct:
            yield wire, direct
    finally:
        site.sql("DROP TABLE topics, forums, drafts, keyed CASCADE")


@scenario
def a_reply_outlasts_an_update_of_other_columns(site):
    with forum(site) as (wire, direct):
        for read in UNAFFECTED:

            def is_kept(read=read):
                site.warm(read)
                direct.run(VIEW)
                return is_hit(site.proxy, wire, read)

            until(f"{read} is a hit after an update", is_kept)
            assert wire.run(read) == direct.run(read), read


@scenario
def any_use_of_an_updated_column_ends_the_hits(site):
    cases = [
        (AFFECTED, VIEW),
        (ORDERED_BY_PLACE, "UPDATE topics SET views = 0 WHERE ctid = (SELECT min(ctid) FROM topics)"),
    ]
    for write in "title = NULL", "title = ''", "body = body || 'x'", "id = 0":
        cases.append((UNAFFECTED[1:2], f"UPDATE topics SET {write} WHERE id = 3"))
    for write in "INSERT INTO topics VALUES (5)", "DELETE FROM topics WHERE id = 5", "TRUNCATE topics":
        cases.append((UNAFFECTED[:1], f"{VIEW}; {write}; {VIEW}"))
    with forum(site) as (wire, direct):
        for reads, write in cases:
            site.warm(*reads)
            before = list(map(wire.run, reads))
            direct.run(write)
            for read, old in zip(reads, before, strict=True):
                assert old != wire.run(read) == direct.run(read), (read, write)
