//! Tests of the reader, driven by hand.
