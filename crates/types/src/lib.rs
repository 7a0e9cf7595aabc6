//! Identifiers, hashes, keys, SQL tokens and admission limits, which every other crate uses. Pure.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

// Every other crate waits for this one, so this is the first error.
#[cfg(not(target_os = "linux"))]
compile_error!(
    "gcache requires Linux; to run it in containers, use `docker compose up --build` in a checkout"
);

pub mod entry_key;
pub mod escape;
pub mod hash;
pub mod ids;
pub mod keys;
pub mod overload;
#[cfg(any(test, feature = "testing"))]
pub mod property;
pub mod sql_lexer;
pub mod sql_names;
pub mod token_proof;
