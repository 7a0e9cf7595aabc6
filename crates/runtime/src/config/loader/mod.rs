//! Reads the configuration layers, and reports errors with their locations. Pure.

pub(super) mod document;
pub(super) mod layers;
pub(super) mod location;
pub(super) mod print;
pub(super) mod report;
pub(super) mod schema;
pub(super) mod settings;
pub(super) mod variables;
