"""The cost of what a group has learned, and of learning it."""
