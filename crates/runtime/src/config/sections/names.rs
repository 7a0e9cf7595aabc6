//! Types and rules for string settings: process names, zones, log formats, origin URLs and paths.
//!
//! Pure: the roles open the paths and resolve the host names.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::config::connection::{is_keywords, strip_scheme};
use crate::config::redact::{HIDDEN, redact, redact_path};
use crate::config::syntax::rule::{Choice, Rule, Switch, Text};
// An import cycle: `origin.url` carries the `[changes]` section, which has a URL of its own.
use super::seeds::NodeAddress;
use crate::config::syntax::value::{RawValue, without_line_ending};
use gcache_core::topology::model::rules::is_name;

/// The prefix reserved for keywords such as `from-hostname`. An unknown ID or zone with this prefix is an error.
const SOURCE_PREFIX: &str = "from-";

/// The source of a process's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessId {
    /// The machine's host name, which must pass [`is_name`].
    FromHostname,
    /// The id of the ECS task, from its metadata.
    FromTaskMetadata,
    /// An explicit name.
    Literal(String),
}

/// The source of a process's bind address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// The address from the task metadata on ECS, and the loopback address elsewhere.
    Auto,
    /// The container's own address in the network of its ECS task, from its metadata.
    FromTaskMetadata,
    /// An explicit address.
    Literal(IpAddr),
}

/// The source of a process's availability zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessZone {
    /// The zone from the task metadata on ECS, if available, and otherwise [`DEFAULT_ZONE`].
    Unset,
    /// The zone of the ECS task, from its metadata.
    FromTaskMetadata,
    /// An explicit zone.
    Literal(String),
}

/// The zone of a process that has none configured.
pub const DEFAULT_ZONE: &str = "default";

/// The keyword that reads a value from the ECS task metadata.
const FROM_TASK: &str = "from-task-metadata";

/// The keyword that selects automatic detection.
const AUTO: &str = "auto";

/// The format of log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// JSON in an ECS task, where logs go to a collector, and text elsewhere.
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The location of the origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginUrl {
    /// The embedded origin, with rows from this file.
    Memory(PathBuf),
    /// A PostgreSQL server.
    Postgres(PostgresUrl),
}

impl OriginUrl {
    /// The accepted syntax, for error messages.
    pub const EXPECTED: &str = "\"memory:FILE\", \"postgres://…\" or \"postgresql://…\"";

    /// Reads an origin; `None` if it is neither [`OriginUrl::EXPECTED`] nor another PostgreSQL connection string. Final
    /// line breaks are ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.contains('\0') {
            return None;
        }
        let text = without_line_ending(text).trim_start();
        if let Some(file) = text.strip_prefix("memory:") {
            return (!file.is_empty()).then(|| Self::Memory(PathBuf::from(file)));
        }
        (strip_scheme(text).is_some() || is_keywords(text)).then(|| {
            Self::Postgres(PostgresUrl {
                text: text.to_owned(),
            })
        })
    }
}

/// A PostgreSQL URL or keyword/value connection string. `Debug` and `Display` hide its credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct PostgresUrl {
    text: String,
}

impl PostgresUrl {
    /// Returns the URL with its credentials. It is meant for the database driver, and must not appear in messages.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.text))
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgresUrl({:?})", redact(&self.text))
    }
}

/// The rule for `process.id`.
pub(in crate::config) const PROCESS_ID: Text<ProcessId> = Text {
    expects: "\"from-hostname\", \"from-task-metadata\", or a name of 1 to 63 characters (a-z, 0-9, \".\" and \
              \"-\") that starts and ends with a letter or digit and does not start with \"from-\"",
    read: |text| match text {
        "from-hostname" => Some(ProcessId::FromHostname),
        FROM_TASK => Some(ProcessId::FromTaskMetadata),
        _ if text.starts_with(SOURCE_PREFIX) || !is_name(text) => None,
        _ => Some(ProcessId::Literal(text.to_owned())),
    },
    write: |id| match id {
        ProcessId::FromHostname => "from-hostname".to_owned(),
        ProcessId::FromTaskMetadata => FROM_TASK.to_owned(),
        ProcessId::Literal(name) => name.clone(),
    },
};

/// The name of a cluster.
pub(in crate::config) const CLUSTER_NAME: Text<String> = Text {
    expects: "a name of 1 to 63 characters (a-z, 0-9, \".\" and \"-\") that starts and ends with a letter or digit",
    read: |text| is_name(text).then(|| text.to_owned()),
    write: String::clone,
};

/// Parses a value of `cluster.name`.
///
/// # Errors
/// Returns a description of the accepted syntax.
pub fn read_cluster_name(text: &str) -> Result<String, &'static str> {
    (CLUSTER_NAME.read)(text).ok_or(CLUSTER_NAME.expects)
}

/// An IP address to bind to, or a keyword for its source.
pub(in crate::config) const HOST: Text<Host> = Text {
    expects: "\"auto\", \"from-task-metadata\", or an IP address such as \"127.0.0.1\" or \"::1\"",
    read: |text| match text {
        AUTO => Some(Host::Auto),
        FROM_TASK => Some(Host::FromTaskMetadata),
        text => text.parse().ok().map(Host::Literal),
    },
    write: |host| match host {
        Host::Auto => AUTO.to_owned(),
        Host::FromTaskMetadata => FROM_TASK.to_owned(),
        Host::Literal(address) => address.to_string(),
    },
};

/// The rule for `process.zone`.
pub(in crate::config) const PROCESS_ZONE: Text<ProcessZone> = Text {
    expects: "\"from-task-metadata\", \"\" for none, or a name of 1 to 63 characters (a-z, 0-9, \".\" and \"-\") \
              that starts and ends with a letter or digit and does not start with \"from-\"",
    read: |text| match text {
        "" => Some(ProcessZone::Unset),
        FROM_TASK => Some(ProcessZone::FromTaskMetadata),
        _ if text.starts_with(SOURCE_PREFIX) || !is_name(text) => None,
        _ => Some(ProcessZone::Literal(text.to_owned())),
    },
    write: |zone| match zone {
        ProcessZone::Unset => String::new(),
        ProcessZone::FromTaskMetadata => FROM_TASK.to_owned(),
        ProcessZone::Literal(name) => name.clone(),
    },
};

/// The capacity type (purchasing option) of the machine that runs a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capacity {
    /// Detected from the ECS task metadata; on-demand by default.
    Auto,
    /// On-demand capacity.
    OnDemand,
    /// Spot capacity, which is discounted and can be interrupted.
    Spot,
}

impl Capacity {
    /// The name used in metrics and settings.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Auto | Self::OnDemand => "on-demand",
            Self::Spot => "spot",
        }
    }
}

/// The rule for `process.capacity`.
pub(in crate::config) const CAPACITY: Choice<Capacity> = Choice(&[
    (Capacity::Auto, "auto"),
    (Capacity::OnDemand, "on-demand"),
    (Capacity::Spot, "spot"),
]);

/// A node's eligibility as a Raft voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterEligibility {
    /// Eligible unless the ECS task metadata reports Spot capacity.
    FromTaskMetadata,
    /// An explicit value.
    Literal(bool),
}

/// [`VoterEligibility`] as a setting.
pub(in crate::config) struct Vote;

impl Rule for Vote {
    type Out = VoterEligibility;

    fn read(&self, raw: &RawValue) -> Option<VoterEligibility> {
        match Switch.read(raw) {
            Some(may_vote) => Some(VoterEligibility::Literal(may_vote)),
            None => (raw.text()? == FROM_TASK).then_some(VoterEligibility::FromTaskMetadata),
        }
    }

    fn expects(&self) -> String {
        format!("true, false or \"{FROM_TASK}\"")
    }

    fn show(&self, value: &VoterEligibility) -> String {
        match value {
            VoterEligibility::FromTaskMetadata => format!("{FROM_TASK:?}"),
            VoterEligibility::Literal(may_vote) => may_vote.to_string(),
        }
    }
}

/// The name of a database user, or none.
pub(in crate::config) const OPTIONAL_USER: Text<Option<String>> = Text {
    expects: "a user name, or \"\" for none",
    read: |text| (!text.contains('\0')).then(|| (!text.is_empty()).then(|| text.to_owned())),
    write: |user| user.clone().unwrap_or_default(),
};

/// The rule for `process.log_format`.
pub(in crate::config) const LOG_FORMAT: Choice<LogFormat> = Choice(&[
    (LogFormat::Auto, "auto"),
    (LogFormat::Text, "text"),
    (LogFormat::Json, "json"),
]);

/// An IP address, or none.
pub(in crate::config) const OPTIONAL_ADDRESS: Text<Option<IpAddr>> = Text {
    expects: "an IP address, or \"\" for none",
    read: |text| match text {
        "" => Some(None),
        text => text.parse().ok().map(Some),
    },
    write: |address| {
        address
            .map(|address| address.to_string())
            .unwrap_or_default()
    },
};

/// A file with a credential or a certificate, or none.
pub(in crate::config) const OPTIONAL_FILE: Text<Option<PathBuf>> = Text {
    expects: "a file path, or \"\" for none",
    read: |text| (!text.contains('\0')).then(|| (!text.is_empty()).then(|| PathBuf::from(text))),
    write: |path| path.as_deref().map(redact_path).unwrap_or_default(),
};

/// A directory, or none.
pub(in crate::config) const OPTIONAL_DIRECTORY: Text<Option<PathBuf>> = Text {
    expects: "a directory path, or \"\" for none",
    write: |path| path.as_deref().map(path_text).unwrap_or_default(),
    ..OPTIONAL_FILE
};

/// An OpenTelemetry collector, or none. TLS is not supported: the collector is a sidecar or on the same network.
pub(in crate::config) const OPTIONAL_COLLECTOR: Text<Option<String>> = Text {
    expects: "an http:// URL with a port, such as \"http://127.0.0.1:4317\", or \"\" for none",
    read: |text| {
        if text.is_empty() {
            return Some(None);
        }
        let authority = text.strip_prefix("http://")?.trim_end_matches('/');
        let port = NodeAddress::read(authority)?.port;
        // Without a port the URL would mean 80, where no collector listens.
        let has_port = authority.ends_with(&format!(":{port}"));
        has_port.then(|| Some(text.to_owned()))
    },
    write: |url| url.clone().unwrap_or_default(),
};

/// A shell command, or none. It is never shown, because any word of it may be a credential.
pub(in crate::config) const OPTIONAL_COMMAND: Text<Option<String>> = Text {
    expects: "a shell command, or \"\" for none",
    read: |text| Some((!text.is_empty()).then(|| text.to_owned())),
    write: |command| command.as_ref().map_or("", |_| HIDDEN).to_owned(),
};

/// The rule for `origin.url`, which may be empty.
pub(in crate::config) const OPTIONAL_ORIGIN: Text<Option<OriginUrl>> = Text {
    expects: "\"memory:FILE\", \"postgres://…\" or another PostgreSQL connection string, or \"\" for none",
    read: |text| {
        if text.is_empty() {
            return Some(None);
        }
        OriginUrl::parse(text).map(Some)
    },
    write: |url| match url {
        None => String::new(),
        Some(OriginUrl::Memory(file)) => format!("memory:{}", path_text(file)),
        Some(OriginUrl::Postgres(url)) => url.to_string(),
    },
};

/// Converts a path to a string. This is lossless, because the path was created from a string.
fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl ProcessZone {
    /// Panics if the zone comes from the ECS task metadata and is not resolved yet.
    pub fn name(&self) -> &str {
        match self {
            Self::Literal(zone) => zone,
            Self::Unset => DEFAULT_ZONE,
            Self::FromTaskMetadata => panic!("ECS task metadata has not been resolved"),
        }
    }
}

#[cfg(test)]
mod tests;
