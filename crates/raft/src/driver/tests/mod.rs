//! Tests of the driver's invariants, on a small cluster with scripted message loss. Randomized fault injection is in
//! `tests/sim`.

mod cluster;
mod heartbeats;
mod order;
mod orphan;
mod quorum;
mod recovery;
mod requests;
