//! Groups with `follow`: the cache invalidates itself from the WAL.

mod after;
mod behind;
mod connections;
mod encodings;
mod gap;
mod key_types;
mod mappings;
mod plan;
mod requests;
mod setup_script;
mod status;
mod table_changes;
mod verify;
