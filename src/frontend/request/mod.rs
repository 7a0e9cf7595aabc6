//! The protocol-neutral request core: authorization, validation, limits, routing and accounting.

mod access;
mod access_log;
mod metrics;
pub(super) mod no_answer;
mod operation;
mod problem;
pub(super) mod read_mode;

pub(super) use self::access::Guard;
#[cfg(any(test, feature = "fuzz"))]
pub(super) use self::access::bearer;
pub use self::access::{Access, TokenError};
pub(super) use self::access_log::{AccessLog, REQUEST_ID, Told};
pub(super) use self::metrics::{Counted, Metrics, Op, Outcome};
pub(super) use self::no_answer::NoAnswer;
pub(super) use self::operation::Operation;
pub(super) use self::problem::Problem;
pub(super) use self::read_mode::ReadMode;
