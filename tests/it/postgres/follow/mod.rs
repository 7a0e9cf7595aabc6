//! Groups with `follow`: the cache invalidates itself from the WAL.

mod connections;
mod encodings;
mod key_types;
mod mappings;
mod plan;
mod setup_script;
mod status;
mod table_changes;
mod verify;
