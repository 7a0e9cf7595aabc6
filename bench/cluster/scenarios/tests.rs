//! The pure parts of the harness, for their tests: `cargo nextest run -E 'binary(scenarios)'`. What carries
//! a scenario out needs a cluster and is in `main`.
//!
//! Tests are in files of their own: a bench without harness is compiled for tests and has none.
#![expect(dead_code, reason = "main uses all of it")]

mod counters;
#[path = "../../../testkit/metrics.rs"]
mod metrics;
mod outcome;
mod page;
mod plan;
mod report;
mod scenario;
mod verdict;

#[path = "tests/counters.rs"]
mod counters_tests;
#[path = "tests/page.rs"]
mod page_tests;
#[path = "tests/scenario.rs"]
mod scenario_tests;
#[path = "tests/verdict.rs"]
mod verdict_tests;
