//! Checks of the container image's files and of building from source.

mod image;
mod install;
