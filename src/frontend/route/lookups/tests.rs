//! Tests of the batch call against scripted nodes.
