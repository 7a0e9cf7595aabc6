//! The version and commit of this build.

/// The commit that the executable was built from, or `unknown`. The build script allows only letters, digits and
/// `._+-`, so it needs no escaping.
pub(crate) const COMMIT: &str = env!("BUILD_COMMIT");

/// The version followed by the commit, such as `0.1.0 (0123456789ab)`. Scripts take the first word as the version.
pub(crate) const WITH_COMMIT: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");
