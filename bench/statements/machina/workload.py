"""The forum's trace and background writes."""

import random
from collections.abc import Iterator

from ..application import Write
from ..trace import WORDS, Request, Visit, Zipf, page_number, shuffled, visits
from .sizes import FIRST_FORUM, FORUMS, LONG_INTERVAL, LONG_POSTS, TOPICS, USERS

# Requests of each kind per hundred. The last three write.
MIX = {"topic": 55, "forum": 22, "index": 10, "profile": 4, "posts": 2, "subscriptions": 2}
MIX |= {"reply": 3, "start": 1, "mark": 1}
POSTS_PER_PAGE = 15
# The newest topics are the most popular.
POPULAR_TOPICS = Zipf(range(TOPICS, 0, -1))
WRITES = [
    Write(
        2,
        """UPDATE forum_conversation_post SET content = 'Edition {number}', _content_rendered = 'Edition {number}'
        WHERE id = (SELECT min(id) FROM forum_conversation_post WHERE topic_id = {subject})""",
        r"Edition (\d+)",
    ),
    Write(1, "UPDATE forum_conversation_topic SET subject = 'Renamed {number}' WHERE id = {subject}"),
    Write(1, f"UPDATE auth_user SET email = '{{number}}@example.com' WHERE id = 1 + mod({{subject}}, {USERS})"),
]


def show(topic: int) -> Request:
    return Request(Visit(-1, 1), f"/forum/forum-{FIRST_FORUM + topic % FORUMS}/topic/topic-{topic}/", subject=topic)


def trace(seed: int) -> Iterator[Request]:
    rng, members = random.Random(seed), Zipf(range(1, USERS + 1))
    forums = shuffled(range(FIRST_FORUM, FIRST_FORUM + FORUMS))
    for visit, kind in visits(rng, MIX, USERS, signed_in=1):
        topic, forum, member = POPULAR_TOPICS.draw(rng), forums.draw(rng), members.draw(rng)
        first = show(topic)._replace(visit=visit)
        page = 1 if topic % LONG_INTERVAL else page_number(rng, 1 + LONG_POSTS // POSTS_PER_PAGE)
        post = {"subject": " ".join(rng.choices(WORDS, k=5)), "content": " ".join(rng.choices(WORDS, k=30))}
        yield {
            "topic": first if page == 1 else Request(visit, f"{first.target}?page={page}"),
            "forum": Request(visit, f"/forum/forum-{forum}/?page={page_number(rng, 5)}"),
            "index": Request(visit, "/"),
            "profile": Request(visit, f"/member/profile/{member}/"),
            "posts": Request(visit, f"/member/profile/{member}/posts/"),
            "subscriptions": Request(visit, "/member/subscriptions/"),
            "reply": Request(visit, f"{first.target}post/create/", post, is_write=True),
            "start": Request(visit, f"/forum/forum-{forum}/topic/create/", {**post, "topic_type": 0}, is_write=True),
            "mark": Request(visit, f"/tracking/mark/forum/{forum}/topics/", is_write=True),
        }[kind]
