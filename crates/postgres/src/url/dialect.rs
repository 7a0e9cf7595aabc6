//! Translates the parameters of JDBC, Prisma, SQLAlchemy and node-postgres, and sorts out those that gcache lacks. Pure.

use super::error::UrlError;
// A cycle: splitting a string ends with its translation.
use super::parts::Parts;
use super::tls::SslMode;
use gcache_runtime::config::connection::{self, Dialect, IGNORED_PARAMETERS};
use gcache_types::sql_names::{quote_identifier, split_search_path};

/// JDBC's names for parameters with the same values.
const ALIASES: [(&str, &str); 7] = [
    ("ApplicationName", "application_name"),
    ("channelBinding", "channel_binding"),
    ("connectTimeout", "connect_timeout"),
    ("currentSchema", "search_path"),
    ("gssEncMode", "gssencmode"),
    ("requireAuth", "require_auth"),
    ("sslNegotiation", "sslnegotiation"),
];

/// Parameters that are refused, unless their value asks for nothing.
struct Unsupported {
    names: &'static str,
    /// The accepted values, besides the empty one.
    accepted: &'static str,
    remedy: &'static str,
}

const UNSUPPORTED: [Unsupported; 11] = [
    Unsupported {
        names: "sslcrl sslcrldir",
        accepted: "",
        remedy: NO_REVOCATION,
    },
    Unsupported {
        names: "require_auth",
        accepted: "",
        remedy: "use channel_binding=require, which accepts only SCRAM over TLS",
    },
    Unsupported {
        names: "requirepeer",
        accepted: "",
        remedy: "remove it, and use a socket directory that only the server's user can write to",
    },
    Unsupported {
        names: "gssencmode",
        accepted: "disable allow prefer",
        remedy: "gcache has no GSSAPI; set it to disable, and encrypt with sslmode=verify-full",
    },
    Unsupported {
        names: "sslpassword sslpasswordcallback",
        accepted: "",
        remedy: "decrypt the key with `openssl pkey`, and name the result in sslkey",
    },
    Unsupported {
        names: "sslidentity",
        accepted: "",
        remedy: "convert the file to PEM with `openssl pkcs12 -nodes`, and name the result in sslcert and sslkey",
    },
    Unsupported {
        names: "sslfactoryarg sslhostnameverifier socketFactory socketFactoryArg authenticationPluginClassName",
        accepted: "",
        remedy: NO_JAVA,
    },
    Unsupported {
        names: "scram_client_key scram_server_key oauth_issuer oauth_client_id oauth_client_secret oauth_scope",
        accepted: "",
        remedy: "log in with a password, origin.password_command or a client certificate",
    },
    Unsupported {
        names: "replication",
        accepted: "0 false off no",
        remedy: "remove it; gcache opens a replication connection where it needs one",
    },
    Unsupported {
        names: "min_protocol_version",
        accepted: "3.0",
        remedy: "gcache uses protocol 3.0; set it to 3.0, or remove it",
    },
    Unsupported {
        names: "uselibpqcompat",
        accepted: "true",
        remedy: "sslmode always has libpq's meaning; remove it, and use sslmode=verify-full to verify the server",
    },
];

pub(super) const NO_REVOCATION: &str = "gcache does not check certificate revocation lists; remove it, and replace \
    the CA if a server's key is compromised";

const NO_JAVA: &str =
    "gcache cannot load a Java class; remove it, and use sslmode, sslrootcert, sslcert and sslkey";

/// Returns the canonical name of a parameter that is supported, ignored, or refused with a specific remedy.
pub(super) fn parameter(name: &str) -> Option<&'static str> {
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    let name = alias.map_or(name, |(_, canonical)| canonical);
    let mut refused = UNSUPPORTED.iter().flat_map(|entry| entry.names.split(' '));
    connection::parameter(name).or_else(|| refused.find(|refused| *refused == name))
}

/// Replaces parameters that have a counterpart in libpq. This precedes the environment, which they override.
pub(super) fn translate(parts: &mut Parts, dialect: Dialect) -> Result<(), UrlError> {
    if let Some(mode) = ssl_mode(parts, dialect)? {
        parts.put("sslmode", mode.name().into())?;
    }
    let roles = [
        ("primary", "primary"),
        ("master", "primary"),
        ("preferPrimary", "primary"),
        ("secondary", "standby"),
        ("slave", "standby"),
        ("preferSecondary", "prefer-standby"),
        ("preferSlave", "prefer-standby"),
        ("any", "any"),
    ];
    let expects = "any, primary, secondary, preferPrimary or preferSecondary";
    if let Some(role) = parts.take_choice("targetServerType", &roles, expects)? {
        parts.put("target_session_attrs", role.into())?;
    }
    let orders = [("true", "random"), ("false", "disable")];
    if let Some(order) = parts.take_choice("loadBalanceHosts", &orders, "true or false")? {
        parts.put("load_balance_hosts", order.into())?;
    }
    // Prisma's schema is one name, in its exact case.
    if let Some(schema) = parts.take_set("schema")? {
        parts.put("search_path", quote_identifier(&schema).into())?;
    }
    Ok(())
}

/// The strictest mode that any parameter asks for.
fn ssl_mode(parts: &mut Parts, dialect: Dialect) -> Result<Option<SslMode>, UrlError> {
    let explicit = SslMode::take(parts)?;
    let is_validating = match parts.take_set("sslfactory")?.as_deref() {
        None | Some("org.postgresql.ssl.LibPQFactory") => true,
        Some("org.postgresql.ssl.NonValidatingFactory") => false,
        Some(_) => {
            let (name, remedy) = ("sslfactory", NO_JAVA);
            return Err(UrlError::Unsupported { name, remedy });
        }
    };
    let ssl = parts.take("ssl")?.map(|value| value.to_ascii_lowercase());
    let is_ambiguous =
        dialect == Dialect::Libpq && explicit.is_none() && ssl.as_deref() == Some("true");
    let ssl = match ssl.as_deref() {
        None | Some("false" | "0") => None,
        // In JDBC, `ssl` is only the default for `sslmode`.
        Some("true" | "") if dialect == Dialect::Jdbc && explicit.is_some() => None,
        Some("true") if dialect == Dialect::Libpq || !is_validating => Some(SslMode::Require),
        Some("true" | "1" | "") => Some(SslMode::VerifyFull),
        // asyncpg's name for `sslmode`.
        Some(mode) => Some(SslMode::from_name(mode).ok_or(UrlError::Value {
            name: "ssl",
            expects: "true, false or a value of sslmode",
        })?),
    };
    let legacy = [("1", Some(SslMode::Require)), ("0", None)];
    let legacy = parts.take_choice("requiressl", &legacy, "0 or 1")?;
    let prisma = [
        ("strict", Some(SslMode::VerifyFull)),
        ("accept_invalid_certs", None),
    ];
    let prisma = parts.take_choice("sslaccept", &prisma, "strict or accept_invalid_certs")?;
    // Prisma's `sslcert` is the server's CA.
    if prisma.is_some()
        && !parts.has("sslkey")
        && let Some(root) = parts.take_bytes("sslcert")
    {
        parts.put("sslrootcert", root)?;
    }
    let modes = [explicit, ssl, legacy.flatten(), prisma.flatten()];
    let mode = modes.into_iter().flatten().max();
    if is_ambiguous && mode == Some(SslMode::Require) && !parts.has("sslrootcert") {
        let notice = "ssl=true means sslmode=require, which does not verify the server without a CA file, although \
            node-postgres does; use sslmode=verify-full";
        parts.notices.push(notice.to_owned());
    }
    Ok(mode)
}

/// Refuses the parameters that gcache cannot honor, and drops the harmless ones with a notice.
pub(super) fn remove_unsupported(parts: &mut Parts) -> Result<(), UrlError> {
    for entry in &UNSUPPORTED {
        for name in entry.names.split(' ') {
            let value = parts.take_bytes(name).unwrap_or_default();
            let mut accepted = entry.accepted.split(' ').chain([""]);
            if !accepted.any(|accepted| value.eq_ignore_ascii_case(accepted.as_bytes())) {
                let remedy = entry.remedy;
                return Err(UrlError::Unsupported { name, remedy });
            }
        }
    }
    let mut ignored = Vec::new();
    for name in IGNORED_PARAMETERS.split(' ') {
        // As text, so that a misplaced password is reported.
        ignored.extend(parts.take(name)?.map(|_| name));
    }
    if !ignored.is_empty() {
        let notice = format!("ignoring {}, which gcache does not use", ignored.join(", "));
        parts.notices.push(notice);
    }
    Ok(())
}

/// Takes `search_path`, and quotes each of its schemas, so that it is valid both as a setting and in SQL.
pub(super) fn search_path(parts: &mut Parts) -> Result<Option<String>, UrlError> {
    let Some(list) = parts.take_set("search_path")? else {
        return Ok(None);
    };
    let quote = |(name, is_quoted): (String, bool)| {
        let is_valid = !name.is_empty() && (is_quoted || !name.contains('"'));
        is_valid.then(|| quote_identifier(&name))
    };
    let schemas: Option<Vec<_>> = split_search_path(&list).map(quote).collect();
    let schemas = schemas.ok_or(UrlError::Value {
        name: "currentSchema or search_path",
        expects: "a comma-separated list of schemas",
    })?;
    Ok(Some(schemas.join(",")))
}
