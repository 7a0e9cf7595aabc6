//! Derives a connection string with other credentials.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::environment::{complete, resolve};
use super::parts;
use gcache_runtime::config::connection::strip_scheme;

/// Everything but the unreserved characters of RFC 3986.
pub(super) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The parameters that the start of the URL replaces, and those that hold or locate the first role's credentials.
const OMITTED: [&str; 9] = [
    "host",
    "port",
    "dbname",
    "user",
    "password",
    "passfile",
    "sslcert",
    "sslkey",
    "sslcertmode",
];

/// The URL with which `user` reaches `database` on the servers of `text`. It has the parameters that the environment
/// supplies, and none of the credentials of `text`.
///
/// # Errors
/// The cause, which never contains credentials.
pub(crate) fn with_login(
    text: &str,
    database: &str,
    (user, password): (&str, &str),
) -> Result<String, String> {
    let (mut address, mut parts) = (
        resolve(text)?,
        parts::split(text).map_err(|error| error.to_string())?,
    );
    complete(&mut parts, &mut Vec::new())?;
    address.config.dbname(database);
    let [user, password] = [user, password].map(|it| percent_encode(it.as_bytes(), ESCAPED));
    let mut url = address
        .describe()
        .replacen("//", &format!("//{user}:{password}@"), 1);
    let kept = parts
        .into_values()
        .filter(|(name, _)| !OMITTED.contains(name));
    for (index, (name, value)) in kept.enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        let _infallible = write!(url, "{separator}{name}={}", percent_encode(&value, ESCAPED));
    }
    Ok(url)
}

/// Adds a password to a connection string that has none.
pub fn with_password(text: &str, password: &str) -> String {
    if strip_scheme(text).is_none() {
        let quoted = password.replace('\\', "\\\\").replace('\'', "\\'");
        return format!("{text} password='{quoted}'");
    }
    let separator = match text.split_once('?') {
        None => "?",
        Some((_, query)) if query.is_empty() || query.ends_with('&') => "",
        Some(_) => "&",
    };
    let encoded = percent_encode(password.as_bytes(), ESCAPED);
    format!("{text}{separator}password={encoded}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_added_in_any_notation() {
        let password = "a b'\\&+%@/é";
        for text in [
            "postgres://app@db/shop",
            "postgres://app@db?",
            "postgres://app:@db/shop?sslmode=require&",
            "host=db user=app",
            "jdbc:postgresql:shop?user=app",
        ] {
            let address = resolve(&with_password(text, password)).unwrap();
            assert_eq!(address.config.get_password(), Some(password.as_bytes()));
        }
    }

    #[test]
    fn no_credential_of_the_first_role_remains_in_any_notation() {
        for text in [
            "postgres://admin:Zq7x@a:1,b:2/?sslmode=require",
            "postgres://a:1,b:2/?user=admin&password=Zq7x&sslmode=require&passfile=Zq7x",
            "host=a,b port=1,2 user=admin password=Zq7x sslmode=require",
            "jdbc:postgresql://a:1,b:2/?user=admin&password=Zq7x&sslmode=require",
        ] {
            let url = with_login(text, "my db", ("a@b", "new")).unwrap();
            assert!(
                url.starts_with("postgres://a%40b:new@a:1,b:2/my%20db?"),
                "{url}"
            );
            assert!(
                url.contains("sslmode=require") && !url.contains("Zq7x") && !url.contains("admin"),
                "{url}"
            );
            assert_eq!(resolve(&url).unwrap().config.get_user(), Some("a@b"));
        }
    }
}
