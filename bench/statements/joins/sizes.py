"""The dimensions that the wiki's data and trace share."""

from datetime import date

USERS = 1000
SPACES = 20
PAGES = 5000
# The first pages have no parent, and are the parents of all others.
SECTIONS = 500
LINKS = 40000
REVISIONS = 40000
REVISIONS_PER_DAY = 20
# The last revision must be in the past, so that each edit is the most recent change.
FIRST_DAY = date(2019, 1, 1)
