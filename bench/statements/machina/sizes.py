"""The dimensions that the forum's data and trace share."""

USERS = 5000
CATEGORIES = 4
FORUMS = 24
# Categories and forums share their IDs. Topic n is in forum FIRST_FORUM + n % FORUMS.
FIRST_FORUM = CATEGORIES + 1
TOPICS = 12000
# Every twentieth topic is long. The others have 1 to 14 posts, and so one page.
LONG_INTERVAL = 20
LONG_POSTS = 70
