//! Experiments, which test hypotheses against a running cluster: `gcache loadgen --experiment NAME`.
//!
//! | Module | Job | Imports |
//! |---|---|---|
//! | `scenario` | Parses scenario files; the built-in ones are in `scenarios/` | |
//! | `analysis` | Computes results and verdicts | `scenario` |
//! | `driver` | Injects faults and scales the cluster | `scenario`, `analysis` |
//! | `report` | Renders results | `scenario`, `analysis` |
//! | `run` | Sends the load and executes the scenario | `scenario`, `analysis`, `driver` |
//!
//! `tests/house/experiments.rs` keeps these imports free of cycles. `cli::loadgen` locates the cluster and creates
//! the scenario's groups.

mod analysis;
pub mod driver;
pub mod report;
pub mod run;
pub mod scenario;

pub use self::analysis::record::Record;
pub use self::analysis::repeat::merge_results;
pub use self::analysis::results::Results;
pub use self::analysis::sample;
pub use self::analysis::{ring, totals};
pub use self::run::Environment;
pub use self::run::calm;
pub use self::run::live::LiveMetrics;
pub use self::run::load_target::LoadTarget;
pub use self::run::{WorkerSample, WorkerSampler, run};
pub use self::scenario::action;
