"""The dimensions that the wiki's data and trace share."""

USERS = 1000
SPACES = 20
PAGES = 5000
# The first pages have no parent, and are the parents of all others.
SECTIONS = 500
LINKS = 40000
REVISIONS = 40000
REVISIONS_PER_DAY = 20
