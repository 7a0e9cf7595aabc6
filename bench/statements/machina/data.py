"""Generates the forum's database."""

from django.apps import apps
from django.core.management import call_command

from ..django_rows import START, execute, insert, insert_users
from .sizes import CATEGORIES, FIRST_FORUM, FORUMS, LONG_INTERVAL, LONG_POSTS, TOPICS, USERS

# The counters and links that Machina maintains when it saves a post.
TRACKERS = """
UPDATE forum_conversation_topic SET posts_count = posts, first_post_id = first, last_post_id = last, last_post_on = at
FROM (SELECT topic_id, count(*) AS posts, min(id) AS first, max(id) AS last, max(created) AS at
    FROM forum_conversation_post GROUP BY 1) p WHERE id = topic_id;
UPDATE forum_forum SET direct_topics_count = topics, direct_posts_count = posts, last_post_id = last, last_post_on = at
FROM (SELECT forum_id, count(*) AS topics, sum(posts_count) AS posts, max(last_post_id) AS last, max(last_post_on) AS at
    FROM forum_conversation_topic GROUP BY 1) t WHERE id = forum_id"""


def insert_conversations() -> None:
    # A few members write most posts.
    poster = f"1 + pick('poster' || {{0}}, 1 + pick('bound' || {{0}}, {USERS}))"
    insert(
        "forum_conversation.Topic",
        f"generate_series(1, {TOPICS}) n",
        id="n",
        forum_id=f"{FIRST_FORUM} + mod(n, {FORUMS})",
        poster_id=poster.format("n || '/1'"),
        subject="words('topic' || n, 5)",
        slug="'topic'",
        type="0",
        status="0",
        created=f"{START} + n * interval '1 hour'",
    )
    length = f"CASE mod(id, {LONG_INTERVAL}) WHEN 0 THEN {LONG_POSTS} ELSE 1 + pick('length' || id, 14) END"
    insert(
        "forum_conversation.Post",
        f"""(SELECT id, subject, created, p, words(id || '/' || p, 30) AS body
            FROM forum_conversation_topic, generate_series(1, {length}) p ORDER BY id, p) posts""",
        topic_id="id",
        poster_id=poster.format("id || '/' || p"),
        subject="subject",
        content="body",
        _content_rendered="'<p>' || body || '</p>'",
        created="created + (p - 1) * interval '30 seconds'",
    )
    execute(TRACKERS)


def generate() -> None:
    call_command("migrate", verbosity=0)
    forums = apps.get_model("forum.Forum").objects
    categories = [forums.create(name=f"Category {number}", type=1).pk for number in range(CATEGORIES)]
    for number in range(FORUMS):
        forums.create(name=f"Forum {number}", type=0, parent=forums.get(pk=categories[number % CATEGORIES]))
    insert_users(USERS)
    insert_conversations()
    posts = "(SELECT count(*) FROM forum_conversation_post WHERE poster_id = auth_user.id)"
    insert("forum_member.ForumProfile", "auth_user", user_id="id", posts_count=posts)
    # In each forum, one member in twenty has marked all topics as read, during the final tenth of the topics.
    read = f"generate_series(1, {USERS}) u, generate_series(1, {FORUMS}) f WHERE pick(u || 'read' || f, 20) = 0"
    at = f"{START} + ({TOPICS} - pick(u || 'at' || f, {TOPICS // 10})) * interval '1 hour'"
    insert("forum_tracking.ForumReadTrack", read, user_id="u", forum_id=f"{CATEGORIES} + f", mark_time=at)
    subscriptions = f"generate_series(1, {USERS}) u, generate_series(1, 3) s"
    topic = f"1 + mod(u * 7 + s * 1009, {TOPICS})"
    insert("forum_conversation.Topic_subscribers", subscriptions, user_id="u", topic_id=topic)
