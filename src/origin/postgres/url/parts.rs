//! Splits a URL into percent-decoded parameters, which `url` then interprets.

use std::collections::BTreeMap;

use super::error::{PARAMETERS, UrlError};

/// PostgreSQL's default port.
pub(super) const PORT: u16 = 5432;

/// The parameters from a URL's userinfo, host list, path and query string.
#[derive(Default)]
pub(super) struct Parts {
    values: BTreeMap<&'static str, Vec<u8>>,
    hosts: Vec<String>,
    /// One per host, or empty if the host list specifies no port.
    ports: Vec<u16>,
}

/// Splits `url`. Each parameter must be in [`PARAMETERS`] and occur only once.
pub(super) fn split(url: &str) -> Result<Parts, UrlError> {
    let rest = ["postgres://", "postgresql://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme))
        .ok_or(UrlError::Scheme)?;
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (credentials, hosts) = match authority.split_once('@') {
        Some((credentials, hosts)) => (Some(credentials), hosts),
        None => (None, authority),
    };
    // Otherwise the rest of a password with an unescaped character would be parsed, and displayed, as a host, a
    // database or a parameter.
    if hosts.contains('@') || tail.contains('@') {
        return Err(UrlError::StrayAt);
    }
    let mut parts = Parts::default();
    if let Some(credentials) = credentials {
        let (user, password) = match credentials.split_once(':') {
            Some((user, password)) => (user, Some(password)),
            None => (credentials, None),
        };
        parts.put("user", user)?;
        if let Some(password) = password {
            parts.put("password", password)?;
        }
    }
    if !hosts.is_empty() {
        parts.put_hosts(hosts)?;
    }
    let (path, query) = tail.split_once('?').unwrap_or((tail, ""));
    if path.len() > 1 {
        parts.put("dbname", &path[1..])?;
    }
    if !query.is_empty() {
        parts.put_query(query)?;
    }
    Ok(parts)
}

impl Parts {
    /// Removes and returns the value of `name` as text.
    pub(super) fn take(&mut self, name: &'static str) -> Result<Option<String>, UrlError> {
        self.take_bytes(name)
            .map(|value| text(value, name))
            .transpose()
    }

    /// Removes and returns the value of `name` as bytes.
    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.values.remove(name)
    }

    /// Removes and returns the hosts, of which there must be at least one, and a port for each.
    pub(super) fn take_hosts(&mut self) -> Result<(Vec<String>, Vec<u16>), UrlError> {
        let mut hosts = std::mem::take(&mut self.hosts);
        if let Some(list) = self.take("host")? {
            if !hosts.is_empty() {
                return Err(UrlError::Twice { name: "host" });
            }
            hosts = list.split(',').map(str::to_owned).collect();
        }
        if hosts.is_empty() || hosts.iter().any(String::is_empty) {
            return Err(UrlError::NoHost);
        }
        let mut ports = std::mem::take(&mut self.ports);
        if let Some(list) = self.take("port")? {
            if !ports.is_empty() {
                return Err(UrlError::Twice { name: "port" });
            }
            ports = list
                .split(',')
                .enumerate()
                .map(|(index, port)| match port {
                    "" => Ok(PORT),
                    _ => read_port(port, index + 1),
                })
                .collect::<Result<_, _>>()?;
        }
        match ports.len() {
            0 => ports = vec![PORT; hosts.len()],
            1 => ports = vec![ports[0]; hosts.len()],
            given if given != hosts.len() => {
                return Err(UrlError::Count {
                    name: "port",
                    given,
                    hosts: hosts.len(),
                });
            }
            _ => {}
        }
        Ok((hosts, ports))
    }

    fn put(&mut self, name: &'static str, encoded: &str) -> Result<(), UrlError> {
        match self.values.insert(name, decode(encoded, name)?) {
            Some(_) => Err(UrlError::Twice { name }),
            None => Ok(()),
        }
    }

    fn put_query(&mut self, query: &str) -> Result<(), UrlError> {
        let mut after_password = false;
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').ok_or(UrlError::NotPair)?;
            let name = text(decode(name, "a parameter name")?, "a parameter name")?;
            let Some(parameter) = PARAMETERS.iter().find(|parameter| **parameter == name) else {
                // The text after an unescaped & in a password looks like a parameter.
                let is_name = name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
                let display_name = if is_name && !after_password {
                    &name
                } else {
                    "***"
                };
                return Err(UrlError::Unknown {
                    name: display_name.to_owned(),
                });
            };
            after_password |= *parameter == "password";
            self.put(parameter, value)?;
        }
        Ok(())
    }

    fn put_hosts(&mut self, list: &str) -> Result<(), UrlError> {
        let mut any_port = false;
        for (index, entry) in list.split(',').enumerate() {
            let number = index + 1;
            let (host, port) = match entry.strip_prefix('[') {
                Some(address) => {
                    let (host, rest) = address
                        .split_once(']')
                        .ok_or(UrlError::BadHost { number })?;
                    match rest.strip_prefix(':') {
                        Some(port) => (host, Some(port)),
                        None if rest.is_empty() => (host, None),
                        None => return Err(UrlError::BadHost { number }),
                    }
                }
                None => match entry.split_once(':') {
                    Some((host, port)) => (host, Some(port)),
                    None => (entry, None),
                },
            };
            self.hosts.push(text(decode(host, "a host")?, "a host")?);
            any_port |= port.is_some();
            self.ports
                .push(port.map_or(Ok(PORT), |port| read_port(port, number))?);
        }
        // Allow the `port` parameter to supply the ports.
        if !any_port {
            self.ports.clear();
        }
        Ok(())
    }
}

fn read_port(text: &str, number: usize) -> Result<u16, UrlError> {
    match text.parse() {
        Ok(port) if port > 0 && text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(port),
        _ => Err(UrlError::BadPort { number }),
    }
}

/// Percent-decodes as strictly as libpq: an incomplete escape is an error. So is NUL, at which the server would
/// truncate the value.
fn decode(encoded: &str, part: &'static str) -> Result<Vec<u8>, UrlError> {
    let mut codes = encoded.split('%');
    codes.next();
    let digits = |code: &str| code.bytes().take_while(u8::is_ascii_hexdigit).count();
    let decoded: Vec<u8> = percent_encoding::percent_decode_str(encoded).collect();
    if codes.any(|code| digits(code) < 2) || decoded.contains(&0) {
        return Err(UrlError::Encoding { part });
    }
    Ok(decoded)
}

fn text(decoded: Vec<u8>, part: &'static str) -> Result<String, UrlError> {
    let text = String::from_utf8(decoded).map_err(|_| UrlError::Encoding { part })?;
    // `options` may set a server variable of any name, and is never shown.
    if part != "options" && text.to_ascii_lowercase().contains("password=") {
        return Err(UrlError::MisplacedPassword { part });
    }
    Ok(text)
}
