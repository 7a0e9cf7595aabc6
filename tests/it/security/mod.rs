//! Who is let in: certificates between processes, tokens of clients, and what neither sees.

mod authorities;
mod between;
mod clients;
mod local_users;
mod redaction;
mod secrets;
mod tokens;
