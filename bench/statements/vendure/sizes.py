"""The dimensions that the shop's data and trace share. data.sql gets them as variables, in lowercase."""

PRODUCTS = 5200
# Per product. Those of product n have the IDs up to n * VARIANTS.
VARIANTS = 4
# A product has one value of each facet, and each value has a collection.
FACETS = 5
VALUES_PER_FACET = 20
CUSTOMERS = 5000
