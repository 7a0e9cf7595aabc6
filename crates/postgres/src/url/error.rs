//! Errors in a connection string. They never quote any part of it except a parameter name.

/// An invalid or unsupported connection string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UrlError {
    /// Neither a PostgreSQL URL nor a keyword/value string.
    #[error("expected a URL such as postgres://HOST/DATABASE, or host=HOST dbname=DATABASE")]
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
    /// Brackets that do not enclose an address, or a part of a URL in place of a host.
    #[error(
        "host {number} is not a host name, an IP address, an [IPv6 address] or the absolute path of a socket directory"
    )]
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
        "{part} contains password=: in a URL, put ? before the first parameter and & between parameters; otherwise \
         separate them with spaces, and write an empty value as ''"
    )]
    MisplacedPassword {
        /// The affected component.
        part: &'static str,
    },
    /// A parameter without a value.
    #[error("a URL parameter is missing its =")]
    NotPair,
    /// A malformed keyword/value pair.
    #[error(
        "parameter {number} is missing its = or its closing quote: put a value with spaces in single quotes, and a \
         backslash before ' and \\"
    )]
    BadKeyword {
        /// The parameter's position, counted from 1.
        number: usize,
    },
    /// A parameter that no supported client has, or that gcache cannot classify as harmless.
    #[error("unsupported parameter {name}: correct its spelling, or remove it")]
    Unknown {
        /// Its name in quotes, or its position if the name may be a part of the password.
        name: String,
    },
    /// A parameter that asks for something that gcache cannot do.
    #[error("{name} is not supported: {remedy}")]
    Unsupported {
        /// The parameter.
        name: &'static str,
        /// What to do instead.
        remedy: &'static str,
    },
    /// A security parameter with two different values.
    #[error("{name} is specified twice with different values: remove one")]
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
    /// `verify-ca` without a CA file. The system's CAs would accept anyone's server.
    #[error(
        "sslmode=verify-ca requires sslrootcert=FILE: name the server's CA file, or use sslmode=verify-full with the \
         system's CAs"
    )]
    RootMissing,
    /// The system CAs without host name verification. Anyone can obtain a certificate from a public CA.
    #[error("sslrootcert=system requires sslmode=verify-full")]
    SystemNeedsName,
    /// `verify-full` for an address without a name.
    #[error("sslmode=verify-full requires host as well as hostaddr, as the name to verify")]
    NameMissing,
    /// `sslcert` without a key.
    #[error(
        "sslcert names a client certificate and requires sslkey; if it names the server's CA, as in Prisma, rename it \
         to sslrootcert and set sslmode=verify-full"
    )]
    KeyMissing,
    /// `sslkey` without a certificate.
    #[error("sslkey requires sslcert, the client certificate")]
    CertificateMissing,
}
