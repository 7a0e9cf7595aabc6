//! Pipeline settings, derived from the `[pipeline]` configuration section.

use std::time::Duration;

use super::outbox::BatchLimits;
use gcache_runtime::config;
use gcache_types::overload::permits::PermitLimits;

/// Bytes reserved in a message for everything except values.
const MESSAGE_OVERHEAD_BYTES: usize = 64 << 10;

/// Pipeline limits and timeouts.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Interval between pings while calls are pending.
    pub ping_interval: Duration,
    /// How long the node may stay silent before it counts as unreachable.
    pub ping_timeout: Duration,
    /// Timeout for connecting, and again for the stream's response headers.
    pub connect_timeout: Duration,
    /// Initial reconnect backoff; doubled after each attempt, with jitter.
    pub reconnect_min: Duration,
    /// Maximum reconnect backoff.
    pub reconnect_max: Duration,
    /// Maximum calls awaiting a response.
    pub max_in_flight: PermitLimits,
    /// Maximum calls per message.
    pub max_batch: usize,
    /// Maximum message size in either direction.
    pub max_message_bytes: usize,
}

impl From<&config::PipelineConfig> for Settings {
    fn from(section: &config::PipelineConfig) -> Self {
        Self {
            ping_interval: section.ping_interval,
            ping_timeout: section.ping_timeout,
            connect_timeout: section.connect_timeout,
            reconnect_min: section.reconnect_min,
            reconnect_max: section.reconnect_max,
            max_in_flight: permit_limits(section),
            max_batch: section.max_batch,
            max_message_bytes: usize::try_from(section.max_message.0).unwrap_or(usize::MAX),
        }
    }
}

/// The limits on the calls in flight.
#[must_use]
pub fn permit_limits(section: &config::PipelineConfig) -> PermitLimits {
    PermitLimits {
        in_all: section.max_in_flight,
        per_group: section.max_in_flight_per_group,
    }
}

impl Settings {
    /// Returns the batch limits. They are far below the maximum message size, to limit head-of-line blocking.
    #[must_use]
    pub fn batch(&self) -> BatchLimits {
        const SOFT_BYTES: usize = 256 << 10;
        BatchLimits {
            items: self.max_batch,
            bytes: SOFT_BYTES.min(self.max_message_bytes / 2),
        }
    }
}

/// The largest value that fits in a message to a frontend.
pub fn transport_limit(config: &config::RuntimeConfig) -> usize {
    let max_bytes = Settings::from(&config.pipeline).max_message_bytes;
    max_bytes - MESSAGE_OVERHEAD_BYTES.min(max_bytes / 2)
}
