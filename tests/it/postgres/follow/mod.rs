//! Groups with `follow`: the cache invalidates itself from the WAL.

mod added_defaults;
mod after;
mod barriers;
mod behind;
mod commits;
mod connections;
mod dependencies;
mod distrust;
mod encodings;
mod failover;
mod gap;
mod identity;
mod key_types;
mod maintenance;
mod mappings;
mod plan;
mod prerequisites;
mod requests;
mod retention;
mod safety;
mod setup_script;
mod statements;
mod status;
mod table_changes;
mod tls;
mod verify;
