//! The forms and parameter names of a PostgreSQL connection string, which redaction and the origin's parser share. Pure.

/// The parameters that gcache interprets: libpq's, then those of other clients. Only `password` is a secret.
const INTERPRETED: &str = "application_name channel_binding connect_timeout dbname gssencmode host hostaddr \
    keepalives keepalives_count keepalives_idle keepalives_interval load_balance_hosts options passfile password port \
    requiressl service ssl ssl_max_protocol_version ssl_min_protocol_version sslcert sslcertmode sslkey sslmode \
    sslnegotiation sslrootcert sslsni target_session_attrs tcp_user_timeout user \
    ApplicationName channelBinding connectTimeout currentSchema gssEncMode loadBalanceHosts pgbouncer schema \
    search_path sslaccept sslfactory sslNegotiation targetServerType uselibpqcompat";

/// Parameters that affect neither security nor which rows are read. They tune a client's own pool, statements or logs.
pub const IGNORED_PARAMETERS: &str = "client_encoding fallback_application_name gssdelegation gsslib \
    krbsrvname max_protocol_version sslcompression sslkeylogfile \
    connection_limit max_connection_lifetime max_idle_connection_lifetime pool_timeout socket_timeout \
    statement_cache_size supa workaround async_fallback prepare_threshold prepared_statement_cache_size \
    encoding pool pool_max_conns pool_min_conns \
    adaptiveFetch adaptiveFetchMaximum adaptiveFetchMinimum allowEncodingChanges assumeMinServerVersion autosave \
    binaryTransfer binaryTransferDisable binaryTransferEnable cancelSignalTimeout characterEncoding charSet \
    cleanupSavepoints databaseMetadataCacheFields databaseMetadataCacheFieldsMiB defaultRowFetchSize \
    disableColumnSanitiser escapeSyntaxCallMode hostRecheckSeconds loggerFile loggerLevel loginTimeout \
    logServerErrorDetail logUnclosedConnections maxResultBuffer preferQueryMode preparedStatementCacheQueries \
    preparedStatementCacheSizeMiB prepareThreshold queryTimeout readOnly readOnlyMode receiveBufferSize \
    reWriteBatchedInserts sendBufferSize socketTimeout sslResponseTimeout stringtype tcpKeepAlive tcpNoDelay \
    unknownLength useUnicode";

/// Returns `name` if a connection string may have this parameter.
pub fn parameter(name: &str) -> Option<&'static str> {
    let mut names = INTERPRETED.split(' ').chain(IGNORED_PARAMETERS.split(' '));
    names.find(|known| *known == name)
}

/// The client that a URL was written for, as far as its scheme tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Also the scheme of Prisma and node-postgres.
    Libpq,
    /// `jdbc:postgresql:`.
    Jdbc,
    /// A scheme with a driver, such as `postgresql+psycopg:`.
    SqlAlchemy,
}

/// Returns the dialect of a PostgreSQL URL, and the text after the colon of its scheme.
pub fn strip_scheme(text: &str) -> Option<(Dialect, &str)> {
    if let Some(rest) = text.strip_prefix("jdbc:postgresql:") {
        return Some((Dialect::Jdbc, rest));
    }
    let (scheme, rest) = text.split_once(':')?;
    let (name, dialect) = match scheme.split_once('+') {
        Some((name, driver)) if is_name(driver) => (name, Dialect::SqlAlchemy),
        _ => (scheme, Dialect::Libpq),
    };
    (matches!(name, "postgres" | "postgresql") && rest.starts_with("//")).then_some((dialect, rest))
}

fn is_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// One `name=value` of a keyword/value string.
pub struct Keyword<'a> {
    /// The text before the `=`.
    pub name: &'a str,
    /// The unquoted value. `None` if the `=` or a closing quote is missing, which ends the list.
    pub value: Option<String>,
    /// The offset after the `=`, or of the name if there is none.
    pub offset: usize,
}

/// Splits libpq's keyword/value form, as in `host=db password='it\'s'`.
pub fn keywords(text: &str) -> Vec<Keyword<'_>> {
    let mut keywords = Vec::new();
    let mut rest = text.trim_start_matches(is_space);
    while !rest.is_empty() {
        let end = rest.find(|c| c == '=' || is_space(c));
        let (name, tail) = rest.split_at(end.unwrap_or(rest.len()));
        let tail = tail.trim_start_matches(is_space).strip_prefix('=');
        let offset = text.len() - tail.unwrap_or(rest).len();
        let (value, tail) = tail.and_then(keyword_value).unzip();
        keywords.push(Keyword {
            name,
            value,
            offset,
        });
        rest = tail.unwrap_or_default().trim_start_matches(is_space);
    }
    keywords
}

/// Whether `text` is meant as a keyword/value string. It may still be invalid.
pub fn is_keywords(text: &str) -> bool {
    let is_known = |keyword: &Keyword<'_>| {
        parameter(keyword.name).is_some() && text[..keyword.offset].ends_with('=')
    };
    strip_scheme(text).is_none() && keywords(text).iter().any(is_known)
}

/// C's `isspace`.
fn is_space(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\x0b'
}

/// Returns the value at the start of `text`, and the remaining text.
fn keyword_value(text: &str) -> Option<(String, &str)> {
    let text = text.trim_start_matches(is_space);
    let quoted = text.strip_prefix('\'');
    let (mut chars, mut value) = (quoted.unwrap_or(text).chars(), String::new());
    while let Some(c) = chars.next() {
        match c {
            '\\' => value.extend(chars.next()),
            '\'' if quoted.is_some() => return Some((value, chars.as_str())),
            _ if quoted.is_none() && is_space(c) => return Some((value, chars.as_str())),
            _ => value.push(c),
        }
    }
    quoted.is_none().then_some((value, ""))
}
