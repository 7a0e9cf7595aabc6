//! Groups with `follow`: the cache invalidates itself from the WAL.

mod connections;
mod encodings;
mod verify;
