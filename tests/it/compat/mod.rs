//! Compatibility with releases: their behavior, their public surface and their stored data.

mod behavior;
mod stored;
