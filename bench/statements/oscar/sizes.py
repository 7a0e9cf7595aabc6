"""The dimensions that the shop's data and trace share."""

PRODUCTS = 20000
DEPARTMENTS = 10
SHELVES = 8
USERS = 5000
# Every tenth product has three variants, whose IDs follow PRODUCTS + its own.
PARENT_INTERVAL = 10
VARIANTS = 3
