//! Groups with `follow`: the cache invalidates itself from the WAL.
