//! Splits a URL or a keyword/value string into named parameters, which `url` then interprets. Pure.

use std::collections::BTreeMap;

use super::dialect;
use super::error::UrlError;
use gcache_runtime::config::connection::{Dialect, is_keywords, keywords, strip_scheme};

/// The parameters of a connection string that have not been interpreted yet.
#[derive(Default)]
pub(super) struct Parts {
    values: BTreeMap<&'static str, Vec<u8>>,
    /// Warnings about accepted parameters. They quote no value.
    pub(super) notices: Vec<String>,
    /// Whether a parameter with a secret has been seen, whose remainder could look like further parameters.
    is_after_secret: bool,
}

/// Splits `text`, and translates the parameters of other clients to libpq's.
pub(super) fn split(text: &str) -> Result<Parts, UrlError> {
    let mut parts = Parts::default();
    let dialect = match strip_scheme(text) {
        Some((dialect, rest)) => {
            parts.put_url(rest, dialect)?;
            dialect
        }
        None if is_keywords(text) => {
            for (number, keyword) in (1..).zip(keywords(text)) {
                let value = keyword.value.ok_or(UrlError::BadKeyword { number })?;
                let name = parts.parameter(keyword.name, number)?;
                parts.put(name, value.into())?;
            }
            Dialect::Libpq
        }
        None => return Err(UrlError::Scheme),
    };
    dialect::translate(&mut parts, dialect)?;
    Ok(parts)
}

impl Parts {
    /// Removes and returns the value of `name` as text.
    pub(super) fn take(&mut self, name: &'static str) -> Result<Option<String>, UrlError> {
        self.take_bytes(name)
            .map(|value| text(value, name))
            .transpose()
    }

    /// Like [`take`](Self::take), but an empty value counts as unset, as in libpq.
    pub(super) fn take_set(&mut self, name: &'static str) -> Result<Option<String>, UrlError> {
        Ok(self.take(name)?.filter(|value| !value.is_empty()))
    }

    /// Removes the value of `name`, and returns its meaning in `choices`. `expects` lists them for the error.
    pub(super) fn take_choice<T: Copy>(
        &mut self,
        name: &'static str,
        choices: &[(&str, T)],
        expects: &'static str,
    ) -> Result<Option<T>, UrlError> {
        let meaning = |value: String| {
            let mut choices = choices.iter();
            let choice = choices.find(|(word, _)| word.eq_ignore_ascii_case(&value));
            Ok(choice.ok_or(UrlError::Value { name, expects })?.1)
        };
        self.take(name)?.map(meaning).transpose()
    }

    /// Removes and returns the value of `name` as bytes.
    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.values.remove(name)
    }

    /// Whether `name` has a value, even an empty one.
    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The parameters that remain.
    pub(super) fn into_values(self) -> impl Iterator<Item = (&'static str, Vec<u8>)> {
        self.values.into_iter()
    }

    /// Returns the notices. Fails if a parameter was not interpreted, so that none is ever ignored by accident.
    pub(super) fn finish(self) -> Result<Vec<String>, UrlError> {
        match self.values.keys().next() {
            Some(name) => Err(UrlError::Unknown {
                name: format!("{name:?}"),
            }),
            None => Ok(self.notices),
        }
    }

    /// Sets a parameter. The last value wins, as in libpq, unless that could silently weaken security.
    pub(super) fn put(&mut self, name: &'static str, value: Vec<u8>) -> Result<(), UrlError> {
        if value.contains(&0) {
            return Err(UrlError::Encoding { part: name });
        }
        if self.values.get(name).is_some_and(|first| *first != value) {
            let is_security = ["ssl", "require", "channel_binding", "gssencmode"]
                .iter()
                .any(|prefix| name.starts_with(prefix));
            if is_security {
                return Err(UrlError::Twice { name });
            }
            let notice = format!("{name} is specified twice, and the last value applies");
            self.notices.push(notice);
        }
        self.values.insert(name, value);
        Ok(())
    }

    /// Returns libpq's name for the parameter at position `number`.
    pub(super) fn parameter(
        &mut self,
        name: &str,
        number: usize,
    ) -> Result<&'static str, UrlError> {
        if let Some(name) = dialect::parameter(name) {
            let secrets = ["password", "secret", "_key"];
            self.is_after_secret |= secrets.iter().any(|suffix| name.ends_with(suffix));
            return Ok(name);
        }
        let is_name = name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
        let name = if is_name && !self.is_after_secret {
            format!("{name:?}")
        } else {
            format!("at position {number}")
        };
        Err(UrlError::Unknown { name })
    }

    /// Adds the components of a URL, given the text after its scheme.
    fn put_url(&mut self, rest: &str, dialect: Dialect) -> Result<(), UrlError> {
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = match location.strip_prefix("//") {
            Some(location) => location.split_at(location.find('/').unwrap_or(location.len())),
            // JDBC's short form has only a database.
            None => ("", location),
        };
        let (credentials, hosts) = authority.split_once('@').unwrap_or(("", authority));
        // Otherwise the rest of a password with an unescaped character would be parsed, and displayed, as a host, a
        // database or a parameter.
        let is_stray = |pair: &str| pair.contains('@') && (path.is_empty() || !may_have_at(pair));
        let has_userinfo = dialect != Dialect::Jdbc || authority.contains('@');
        if hosts.contains('@')
            || path.contains('@')
            || has_userinfo && query.split('&').any(is_stray)
        {
            return Err(UrlError::StrayAt);
        }
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (hosts, ports) = split_hosts(hosts)?;
        let hosts = match dialect {
            Dialect::Jdbc if hosts.is_empty() => "localhost",
            _ => hosts.as_str(),
        };
        for (name, encoded) in [
            ("user", user),
            ("password", password),
            ("host", hosts),
            ("port", ports.as_str()),
            ("dbname", path.strip_prefix('/').unwrap_or(path)),
        ] {
            if !encoded.is_empty() {
                self.put(name, decode(encoded, name)?)?;
            }
        }
        self.put_query(query, dialect)
    }

    fn put_query(&mut self, query: &str, dialect: Dialect) -> Result<(), UrlError> {
        let mut hosts = Vec::new();
        for (number, pair) in (1..).zip(query.split_terminator('&')) {
            let (name, value) = match pair.split_once('=') {
                Some(pair) => pair,
                None if dialect != Dialect::Libpq && pair.is_empty() => continue,
                None if dialect == Dialect::Jdbc && pair == "ssl" => (pair, "true"),
                None => return Err(UrlError::NotPair),
            };
            let name = text(decode(name, "a parameter name")?, "a parameter name")?;
            let name = self.parameter(&name, number)?;
            let value = match dialect {
                Dialect::Libpq => decode(value, name)?,
                Dialect::Jdbc | Dialect::SqlAlchemy => decode(&value.replace('+', " "), name)?,
            };
            if name == "host" {
                hosts.push(text(value, name)?);
            } else {
                self.put(name, value)?;
            }
        }
        self.put_query_hosts(&hosts, dialect)
    }

    /// SQLAlchemy lists hosts as `host=a:5432&host=b:5433`, also with libpq's scheme.
    fn put_query_hosts(&mut self, hosts: &[String], dialect: Dialect) -> Result<(), UrlError> {
        let (hosts, ports): (Vec<_>, Vec<_>) = hosts.iter().map(|host| split_port(host)).unzip();
        if ports.iter().any(|port| !port.is_empty()) {
            self.put("port", ports.join(",").into())?;
        } else if dialect != Dialect::SqlAlchemy || hosts.is_empty() {
            let mut hosts = hosts.into_iter();
            return hosts.try_for_each(|host| self.put("host", host.into()));
        }
        self.put("host", hosts.join(",").into())
    }
}

/// Whether the `@` in a query's `name=value` is unlikely to end a password: no database follows it, and the value is
/// never displayed.
fn may_have_at(pair: &str) -> bool {
    let (name, value) = pair.split_once('=').unwrap_or_default();
    let tail = value.rsplit('@').next().unwrap_or_default();
    ["user", "password", "application_name", "options"].contains(&name) && !tail.contains('/')
}

/// Splits `name:port`. Any other text, such as an IPv6 address or a socket directory, is a host without a port.
fn split_port(host: &str) -> (&str, &str) {
    let is_port = |(name, port): &(&str, &str)| {
        !name.contains(['/', '@', ',']) && port.parse::<u16>().is_ok()
    };
    host.split_once(':').filter(is_port).unwrap_or((host, ""))
}

/// Converts `a:1,[::1]` to the lists of libpq's `host` and `port`.
fn split_hosts(list: &str) -> Result<(String, String), UrlError> {
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for (number, entry) in (1..).zip(list.split(',')) {
        let (host, port) = match entry.strip_prefix('[') {
            Some(address) => match address.split_once(']') {
                Some((host, rest)) if !host.is_empty() && rest.is_empty() => (host, rest),
                Some((host, rest)) if !host.is_empty() && rest.starts_with(':') => {
                    (host, &rest[1..])
                }
                _ => return Err(UrlError::BadHost { number }),
            },
            None => entry.split_once(':').unwrap_or((entry, "")),
        };
        hosts.push(host);
        ports.push(port);
    }
    Ok((hosts.join(","), ports.join(",")))
}

/// Percent-decodes as strictly as libpq: an incomplete escape is an error.
fn decode(encoded: &str, part: &'static str) -> Result<Vec<u8>, UrlError> {
    let digits = |code: &str| code.bytes().take_while(u8::is_ascii_hexdigit).count();
    if encoded.split('%').skip(1).any(|code| digits(code) < 2) {
        return Err(UrlError::Encoding { part });
    }
    Ok(percent_encoding::percent_decode_str(encoded).collect())
}

fn text(decoded: Vec<u8>, part: &'static str) -> Result<String, UrlError> {
    let text = String::from_utf8(decoded).map_err(|_| UrlError::Encoding { part })?;
    // `options` may set a server variable of any name, and is never shown.
    if part != "options" && text.to_ascii_lowercase().contains("password=") {
        return Err(UrlError::MisplacedPassword { part });
    }
    Ok(text)
}
