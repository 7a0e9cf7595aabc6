//! Tests of the coverage and of the read plans that rest on it.
