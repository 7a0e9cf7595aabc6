//! Authentication: certificates between processes, client tokens, and the redaction of secrets.

mod authorities;
mod between;
mod client_proof;
mod clients;
mod local_users;
mod proof;
mod redaction;
mod secrets;
mod tokens;
