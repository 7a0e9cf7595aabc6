//! Removes credentials from text that is shown in messages, `--print-config` and `Debug` output. Pure.
//!
//! The input may be malformed, because errors quote mistyped values. Ambiguous input is redacted conservatively.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;

use super::connection::{is_keywords, keywords, parameter};

/// Replaces a credential.
pub const HIDDEN: &str = "***";

/// The maximum length of input that a message quotes.
const MAX_QUOTED_CHARS: usize = 80;

/// Endings of names whose values are credentials, so that `sslpassword` and `PGPASSWORD` match too.
const SECRET_NAMES: [&str; 6] = ["password", "passwd", "pwd", "secret", "token", "sha256"];

/// The minimum length at which a word could be a token.
const TOKEN_CHARS: usize = 16;

/// The maximum length of a displayed path. A longer value is more likely to be the content of a file.
const MAX_PATH_BYTES: usize = 512;

/// Returns `text` without PEM content, the password of a URL, unknown connection parameters and any `password=…`.
pub fn redact(text: &str) -> String {
    if is_pem(text) {
        return HIDDEN.to_owned();
    }
    // All secrets are located in the original text: hiding one could remove the delimiter of another.
    let mut secrets: Vec<_> = userinfo_secret(text).into_iter().collect();
    secrets.extend(invalid_port(text));
    secrets.extend(query_secrets(text));
    secrets.extend(keyword_secret(text));
    secrets.extend(named_secrets(text));
    secrets.retain(|secret| !secret.is_empty());
    secrets.sort_by_key(|secret| secret.start);
    let mut redacted = String::with_capacity(text.len());
    let mut cursor = None;
    for secret in secrets {
        if cursor.is_none_or(|cursor| secret.start > cursor) {
            redacted.push_str(&text[cursor.unwrap_or(0)..secret.start]);
            redacted.push_str(HIDDEN);
        }
        cursor = cursor.max(Some(secret.end));
    }
    redacted + &text[cursor.unwrap_or(0)..]
}

/// Like [`redact`], but for a rejected value, which may also be a misplaced token or encoded key.
pub fn redact_rejected(text: &str) -> String {
    let is_random = |word: &str| {
        let mut runs = word.split(|c: char| !c.is_ascii_alphanumeric());
        word.contains(|c: char| c.is_ascii_digit())
            && word.contains(|c: char| c.is_ascii_alphabetic())
            && runs.any(|run| run.len() >= TOKEN_CHARS)
    };
    let redacted = redact(text);
    if redacted.split_whitespace().any(is_random) {
        HIDDEN.to_owned()
    } else {
        redacted
    }
}

/// Returns the path of a file that holds a secret, unless it could be the secret itself, given by mistake.
///
/// It is shown if it has a directory or an extension of the usual form, is a short lowercase name, or is a secret's ARN.
pub fn redact_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_word = |text: &str| {
        let is_plain = |c: char| c.is_ascii_lowercase() || matches!(c, '.' | '-' | '_');
        text.chars().all(is_plain)
    };
    let has_directory = ["./", "../", "~/"]
        .iter()
        .any(|prefix| text.starts_with(prefix))
        || match text.trim_start_matches('/').split_once('/') {
            Some((first, _)) => first.len() >= 3 && is_word(first),
            None => false,
        };
    let has_extension = text.rsplit_once('.').is_some_and(|(stem, extension)| {
        let is_plain = |c: char| c.is_alphanumeric() || "/.-_ ".contains(c);
        (2..=5).contains(&extension.len()) && is_word(extension) && stem.chars().all(is_plain)
    });
    let is_short_name = text.len() < TOKEN_CHARS && text.split('/').all(is_word);
    let is_content = text.len() > MAX_PATH_BYTES || text.contains(char::is_control);
    if secret_region(&text).is_some() {
        text.into_owned()
    } else if !is_content && (has_directory || has_extension || is_short_name) {
        redact(&text)
    } else {
        HIDDEN.to_owned()
    }
}

/// Returns the name of a variable that holds a secret, unless it could be the secret itself, as after `env=$NAME`.
///
/// It is shown if it is too short to be a token, or consists of uppercase words with few digits.
pub fn redact_variable(name: &str) -> String {
    const MAX_DIGITS: usize = 4;
    let is_identifier = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_conventional = !name.contains(|c: char| c.is_ascii_lowercase())
        && name.split('_').all(|word| word.len() < TOKEN_CHARS)
        && name.chars().filter(char::is_ascii_digit).count() <= MAX_DIGITS;
    if is_identifier && (name.len() < TOKEN_CHARS || is_conventional) {
        name.to_owned()
    } else {
        HIDDEN.to_owned()
    }
}

/// Whether `text` contains PEM data or is a base64-encoded PEM file.
fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN") || text.contains("-----END") || text.starts_with("LS0tLS1CRUdJTi")
}

/// The offset after `://`, or after the scheme of a JDBC URL without a host.
fn authority_start(text: &str) -> Option<usize> {
    let database = text.strip_prefix("jdbc:postgresql:");
    if let Some(rest) = database.filter(|rest| !rest.starts_with("//")) {
        return Some(text.len() - rest.len());
    }
    let offset = text
        .find(':')
        .filter(|&offset| text[offset..].starts_with("://"));
    let offset = offset.or_else(|| text.find("://").filter(|_| text.starts_with("jdbc:")));
    offset.map(|offset| offset + "://".len())
}

fn is_http(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// Returns the range between the first `:` after the scheme and the last `@`, because a password often contains an
/// unescaped `/`, `?` or `@`. In an HTTP URL, the range includes the user name, which is commonly a token.
fn userinfo_secret(text: &str) -> Option<Range<usize>> {
    let start = authority_start(text).unwrap_or(0);
    let end = text.rfind('@').filter(|&offset| offset >= start)?;
    if is_http(text) {
        return Some(start..end);
    }
    let userinfo = text[start..end].to_ascii_lowercase();
    let colons = [":", "%3a"].into_iter();
    let after = colons.filter_map(|colon| Some(userinfo.find(colon)? + colon.len()));
    Some(start + after.min()?..end)
}

/// Returns the range from a non-numeric port to the end, because `user:password` without a host parses as `host:port`.
fn invalid_port(text: &str) -> Option<Range<usize>> {
    let authority = authority_start(text).filter(|_| !is_http(text))?;
    let mut start = text
        .rfind('@')
        .map_or(0, |offset| offset + 1)
        .max(authority);
    let hosts = text[start..].split(['/', '?']).next()?;
    for host in hosts.split(',') {
        let address_end = host.find(']').filter(|_| host.starts_with('['));
        let address_end = address_end.unwrap_or(0);
        if let Some((name, port)) = host[address_end..].split_once(':')
            && !port.bytes().all(|byte| byte.is_ascii_digit())
        {
            return Some(start + address_end + name.len() + 1..text.len());
        }
        start += host.len() + 1;
    }
    None
}

/// The values of URL parameters that are not known to be harmless, since a name may be misspelled or percent-encoded.
fn query_secrets(text: &str) -> Vec<Range<usize>> {
    let mut secrets = Vec::new();
    let Some(mut delimiter) = authority_start(text).and(text.find('?')) else {
        return secrets;
    };
    while delimiter < text.len() {
        let start = delimiter + 1;
        let pair = text[start..].split('&').next().unwrap_or("");
        if is_harmless_parameter(pair) {
            delimiter = start + pair.len();
            continue;
        }
        let is_name = |name: &str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-%".contains(c))
        };
        let name = pair.split_once('=').filter(|(name, _)| is_name(name));
        delimiter = value_end(text, start);
        secrets.push(start + name.map_or(0, |(name, _)| name.len() + 1)..delimiter);
    }
    secrets
}

fn is_harmless_parameter(pair: &str) -> bool {
    pair.split_once('=')
        .is_some_and(|(name, _)| is_harmless(name))
}

fn is_harmless(name: &str) -> bool {
    name != "password" && parameter(name).is_some()
}

/// Returns the rest of a keyword/value string from the first value that is not known to be harmless, because a secret
/// may contain spaces without being quoted.
fn keyword_secret(text: &str) -> Option<Range<usize>> {
    let mut keywords = is_keywords(text).then(|| keywords(text))?.into_iter();
    let first = keywords.find(|it| it.value.is_none() || !is_harmless(it.name))?;
    Some(first.offset..text.len())
}

/// Returns the end of the secret that includes offset `from`. A secret may contain `&`, so only a known URL parameter
/// terminates it.
fn value_end(text: &str, from: usize) -> usize {
    let mut ampersands = text[from..]
        .match_indices('&')
        .map(|(offset, _)| from + offset);
    let ends_value =
        |&offset: &usize| is_harmless_parameter(text[offset + 1..].split('&').next().unwrap_or(""));
    // A keyword/value string can have a URL in any of its values.
    let is_url = authority_start(text).is_some_and(|start| start <= from)
        && !text[..from].contains(char::is_whitespace);
    let end = ampersands.find(ends_value).filter(|_| is_url);
    end.unwrap_or(text.len())
}

/// The values of [`SECRET_NAMES`] in `name=value`, `name = value`, `name%3Dvalue` and JSON.
fn named_secrets(text: &str) -> Vec<Range<usize>> {
    // ASCII case conversion preserves byte offsets.
    let lower = text.to_ascii_lowercase();
    let mut secrets = Vec::new();
    for name in SECRET_NAMES {
        let mut cursor = 0;
        while let Some(offset) = lower[cursor..].find(name) {
            cursor += offset + name.len();
            let rest = lower[cursor..].trim_start();
            let separators = ["=", "%3d", "\":", "\" :", "':"];
            if let Some(value) = separators
                .iter()
                .find_map(|separator| rest.strip_prefix(separator))
            {
                let start = text.len() - value.len();
                cursor = value_end(text, start);
                secrets.push(start..cursor);
            }
        }
    }
    secrets
}

/// Returns the region if `text` is the ARN of a secret in AWS Secrets Manager.
pub fn secret_region(text: &str) -> Option<&str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ":/_+=.@!-".contains(c);
    match text.split(':').collect::<Vec<_>>()[..] {
        [
            "arn",
            _partition,
            "secretsmanager",
            region,
            _account,
            "secret",
            name,
        ] if text.chars().all(is_plain) && !region.is_empty() && !name.is_empty() => Some(region),
        _ => None,
    }
}

/// Quotes user input for a message: escaped to one line, truncated and redacted.
pub(super) fn quote(text: &str) -> String {
    let text = redact_rejected(text);
    let mut truncated: String = text.chars().take(MAX_QUOTED_CHARS).collect();
    if truncated.len() < text.len() {
        truncated.push('…');
    }
    format!("{truncated:?}")
}

/// Quotes `part` of the value `whole`. A part cannot be redacted alone, so it is hidden if `whole` has a credential.
pub(super) fn quote_part(whole: &str, part: &str) -> String {
    quote(if redact_rejected(whole) == whole {
        part
    } else {
        HIDDEN
    })
}
