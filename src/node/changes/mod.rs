//! Invalidation from the WAL: the reader, its spare, and the link between the reader and every node.
