//! The mapping between errors, pipeline statuses and gRPC statuses.

use tonic::Code;

use super::proto::{Answer, Status};
use gcache_core::cache::LoadErrorKind;

/// The pipeline status for a failed load.
#[must_use]
pub fn of_load(kind: LoadErrorKind) -> Status {
    match kind {
        LoadErrorKind::Unavailable => Status::OriginUnavailable,
        LoadErrorKind::Timeout => Status::OriginTimeout,
        LoadErrorKind::BadStatement => Status::BadStatement,
        LoadErrorKind::BadValue => Status::BadValue,
        LoadErrorKind::TooLarge => Status::TooLarge,
        LoadErrorKind::BadKey => Status::BadKey,
        LoadErrorKind::Overloaded => Status::Overloaded,
        LoadErrorKind::Internal => Status::Internal,
    }
}

/// Converts a response to the gRPC error for a unary call; `None` on success.
#[must_use]
pub fn to_grpc(answer: &Answer) -> Option<tonic::Status> {
    let code = match answer.status() {
        Status::Ok => return None,
        Status::Absent | Status::NoSuchGroup | Status::NotCached => Code::NotFound,
        Status::NotOwner => Code::FailedPrecondition,
        Status::BadKey => Code::InvalidArgument,
        Status::TooLarge => Code::OutOfRange,
        Status::Overloaded => Code::ResourceExhausted,
        Status::Deadline | Status::OriginTimeout => Code::DeadlineExceeded,
        Status::OriginUnavailable | Status::Isolated => Code::Unavailable,
        Status::BadStatement | Status::BadValue | Status::Internal => Code::Internal,
    };
    let mut status = tonic::Status::new(code, answer.message.clone());
    if answer.status() == Status::NotOwner {
        status
            .metadata_mut()
            .insert("gcache-epoch", answer.epoch.into());
    }
    Some(status)
}
