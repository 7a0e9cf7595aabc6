//! URL parse errors. They never quote any part of the URL except a parameter name.

pub(super) use crate::config::URL_PARAMETERS as PARAMETERS;

/// An invalid or unsupported URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::origin::postgres) enum UrlError {
    /// Another scheme, or none.
    #[error("the URL must start with postgres:// or postgresql://")]
    Scheme,
    /// An `@` outside the userinfo, which indicates an unescaped character before it.
    #[error(
        "the URL may contain @ only before the host: in the user, password and parameters, use %40 for @, %2F \
         for /, %3F for ? and %3A for :"
    )]
    StrayAt,
    /// `%` without two hexadecimal digits, a zero byte, or text that is not UTF-8.
    #[error("{part} is not valid percent-encoded text: use %25 for %")]
    Encoding {
        /// The affected URL component.
        part: &'static str,
    },
    /// No host, or an empty one in the list.
    #[error("the URL is missing a host: specify one before /DATABASE, or with host=")]
    NoHost,
    /// Brackets that do not enclose an address.
    #[error("host {number} in the URL is not a host name, an IP address or an [IPv6 address]")]
    BadHost {
        /// The host's position, counted from 1.
        number: usize,
    },
    /// An invalid port number.
    #[error("the port of host {number} is not a number from 1 to 65535")]
    BadPort {
        /// The host's position, counted from 1.
        number: usize,
    },
    /// A list whose length differs from the number of hosts.
    #[error("{name} has {given} entries for {hosts} hosts")]
    Count {
        /// The parameter with the wrong number of entries.
        name: &'static str,
        /// The number of entries.
        given: usize,
        /// The number of hosts.
        hosts: usize,
    },
    /// `password=` inside another part, which logs and the server's errors would show.
    #[error(
        "{part} in the URL contains password=: put ? before the first parameter and & between parameters"
    )]
    MisplacedPassword {
        /// The affected URL component.
        part: &'static str,
    },
    /// A parameter without a value.
    #[error("a URL parameter is missing its =")]
    NotPair,
    /// An unknown or unsupported parameter.
    #[error("unsupported URL parameter {name:?}; supported parameters: {}", PARAMETERS.join(", "))]
    Unknown {
        /// Its name, or `***` if it may be a part of the password.
        name: String,
    },
    /// A parameter that is repeated, or that duplicates a URL component.
    #[error("the URL specifies {name} twice")]
    Twice {
        /// Its name.
        name: &'static str,
    },
    /// An invalid parameter value.
    #[error("{name} must be {expects}")]
    Value {
        /// The parameter.
        name: &'static str,
        /// A description of the valid values.
        expects: &'static str,
    },
    /// `sslmode=allow`.
    #[error(
        "sslmode=allow, which encrypts only if the server requires it, is not supported: use prefer to \
         encrypt when possible, or require, verify-ca or verify-full to always encrypt"
    )]
    Allow,
    /// `sslrootcert` with a mode that does not verify certificates.
    #[error(
        "sslrootcert requires sslmode=require, verify-ca or verify-full: other modes do not verify the certificate"
    )]
    RootUnused,
    /// `verify-ca` without a CA file. The system's CAs would accept anyone's server.
    #[error(
        "sslmode=verify-ca requires sslrootcert=FILE: name the server's CA file, or use sslmode=verify-full with the \
         system's CAs"
    )]
    RootMissing,
    /// The system CAs without host name verification. Anyone can obtain a certificate from a public CA.
    #[error("sslrootcert=system requires sslmode=verify-full")]
    SystemNeedsName,
    /// A mode that requires TLS on a Unix socket, where PostgreSQL does not support it.
    #[error("TLS is not available on a Unix socket: use sslmode=prefer or disable")]
    TlsOnSocket,
}
