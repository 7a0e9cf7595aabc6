//! Carries the departure of followers in gRPC metadata.

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response};

use crate::control_proto::{FollowersReply, FollowersRequest, Process};

/// On a `Watch` request: a [`StopNotice`].
const STOP_HEADER: &str = "gcache-stop";

/// On a `Followers` request: the node appends its lost followers to the list, followed by its stopped followers.
const DEPARTURES_HEADER: &str = "gcache-departures";

/// On a `Followers` response: the lengths of the appended parts.
const LOST_HEADER: &str = "gcache-lost";
const STOPPED_HEADER: &str = "gcache-stopped";

/// A watcher's shutdown notice, sent when it opens a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopNotice {
    /// The client will announce a graceful shutdown, so any other end of the stream may be a crash.
    Promised,
    /// The client is shutting down gracefully, and does not need the topology.
    Stopping,
}

impl StopNotice {
    fn as_str(self) -> &'static str {
        match self {
            Self::Promised => "promised",
            Self::Stopping => "stopping",
        }
    }

    pub(crate) fn write(self, headers: &mut MetadataMap) {
        headers.insert(STOP_HEADER, MetadataValue::from_static(self.as_str()));
    }

    /// Parses the stop header; `None` if it is absent or unknown.
    pub fn read(headers: &MetadataMap) -> Option<Self> {
        let value = headers.get(STOP_HEADER)?.to_str().ok()?;
        [Self::Promised, Self::Stopping]
            .into_iter()
            .find(|notice| notice.as_str() == value)
    }
}

/// The current and recently departed followers of one or more nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FollowerList {
    /// Currently watching the topology.
    pub followers: Vec<Process>,
    /// Disconnected without announcing a shutdown. They may have moved to another node.
    pub lost: Vec<Process>,
    /// Announced a graceful shutdown.
    pub stopped: Vec<Process>,
}

impl FollowerList {
    /// Concatenates the lists of several nodes.
    pub fn merge(lists: Vec<Self>) -> Self {
        let mut merged = Self::default();
        for list in lists {
            merged.followers.extend(list.followers);
            merged.lost.extend(list.lost);
            merged.stopped.extend(list.stopped);
        }
        merged
    }

    /// Returns a request that includes departures.
    pub(crate) fn request() -> Request<FollowersRequest> {
        let mut request = Request::new(FollowersRequest {});
        let value = MetadataValue::from_static("true");
        request.metadata_mut().insert(DEPARTURES_HEADER, value);
        request
    }

    /// Encodes the list, including departures only if requested in the headers.
    pub fn into_response(self, request: &MetadataMap) -> Response<FollowersReply> {
        let mut response = Response::new(FollowersReply {
            followers: self.followers,
        });
        if request.contains_key(DEPARTURES_HEADER) {
            for (header, part) in [(LOST_HEADER, self.lost), (STOPPED_HEADER, self.stopped)] {
                response
                    .metadata_mut()
                    .insert(header, MetadataValue::from(part.len()));
                response.get_mut().followers.extend(part);
            }
        }
        response
    }

    /// Decodes a response. A missing or invalid length counts as zero.
    pub(crate) fn from_response(response: Response<FollowersReply>) -> Self {
        let length = |header: &str| -> Option<usize> {
            response.metadata().get(header)?.to_str().ok()?.parse().ok()
        };
        let lost = length(LOST_HEADER).unwrap_or(0);
        let stopped = length(STOPPED_HEADER).unwrap_or(0);
        let mut followers = response.into_inner().followers;
        let stopped = followers.split_off(followers.len().saturating_sub(stopped));
        let lost = followers.split_off(followers.len().saturating_sub(lost));
        Self {
            followers,
            lost,
            stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn departures_are_sent_only_to_callers_that_request_them() {
        let process = |name: &str| Process {
            name: name.into(),
            ..Process::default()
        };
        let list = FollowerList {
            followers: vec![process("a")],
            lost: vec![process("b"), process("c")],
            stopped: vec![process("d")],
        };
        let response = list
            .clone()
            .into_response(FollowerList::request().metadata());
        assert_eq!(FollowerList::from_response(response), list);

        let plain = list.clone().into_response(&MetadataMap::new());
        let current = FollowerList {
            followers: list.followers,
            ..FollowerList::default()
        };
        assert_eq!(FollowerList::from_response(plain), current);
    }
}
