//! Released constructors that take a released configuration section.

use std::net::IpAddr;

use crate::config::{self, Config, PipelineConfig, Tls};
use crate::frontend::{Access, TokenError};
use crate::metrics::Registry;
use crate::overload::permits::PermitLimits;
use crate::rpc::pipeline;
use crate::security::{Identity, Security, SecurityError};
use crate::trace::Tracer;

impl Security {
    /// Loads the mTLS credentials of a process that binds to `address`.
    ///
    /// # Errors
    /// The credentials are invalid, or there are none although `address` is not a loopback address.
    pub fn open(tls: &Tls, identity: Identity, address: IpAddr) -> Result<Self, SecurityError> {
        Self::from_config(&tls.into(), identity, address)
    }

    /// Like [`open`](Self::open), but the role and name in the credentials override those of `identity`.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn open_as_given(
        tls: &Tls,
        identity: Identity,
        address: IpAddr,
    ) -> Result<Self, SecurityError> {
        Self::from_certificate(&tls.into(), identity, address)
    }
}

impl Access {
    /// Loads the client tokens configured in `frontend`.
    ///
    /// # Errors
    /// A token source is unreadable or invalid.
    pub fn open(frontend: &config::Frontend) -> Result<Self, TokenError> {
        Self::from_config(&frontend.into())
    }
}

impl Tracer {
    /// Starts exporting traces as the service `role`, if `trace.endpoint` is set.
    #[must_use]
    pub fn start(config: &Config, role: &'static str, registry: &Registry) -> Self {
        Self::spawn(&config.into(), role, registry)
    }
}

impl From<&config::Pipeline> for pipeline::Settings {
    fn from(section: &config::Pipeline) -> Self {
        Self::from(&PipelineConfig::from(section))
    }
}

impl From<&config::Pipeline> for PermitLimits {
    fn from(section: &config::Pipeline) -> Self {
        Self::from(&PipelineConfig::from(section))
    }
}
