//! Recognizes columns that probably hold credentials or identity numbers, by name and type. Pure.

use super::group_names::words;
use crate::origin::catalog::Column;

/// Terms that mark a secret of any type. A term can be written as one word or several, and in the plural.
const TERMS: [&str; 29] = [
    "accesskey",
    "apikey",
    "authkey",
    "backupcode",
    "cardnumber",
    "credential",
    "creditcard",
    "cvc",
    "cvv",
    "encryptionkey",
    "otp",
    "passcode",
    "passhash",
    "passphrase",
    "passwd",
    "privatekey",
    "pw",
    "pwd",
    "pwhash",
    "recoverycode",
    "resetcode",
    "secret",
    "secretkey",
    "securitystamp",
    "sessionkey",
    "signingkey",
    "socialsecurity",
    "ssn",
    "totp",
];

/// Terms that mark a secret only in a non-numeric column. In a numeric column they are counts, as in `input_tokens`.
const TEXT_TERMS: [&str; 4] = ["accesstoken", "authtoken", "salt", "token"];

/// Final words that mark a column as metadata about a secret, as in `token_type`.
const METADATA: [&str; 12] = [
    "algorithm",
    "at",
    "attempts",
    "count",
    "expires",
    "expiry",
    "id",
    "length",
    "name",
    "status",
    "type",
    "version",
];

/// Whether `column` looks like a secret.
pub(super) fn is_secret(column: &Column) -> bool {
    let words = words(&column.name);
    // Booleans, dates, enums and intervals.
    let is_harmless = "BDET".contains(column.type_category);
    if is_harmless
        || words
            .last()
            .is_some_and(|last| METADATA.contains(&last.as_str()))
    {
        return false;
    }
    let is_term = |term: &str| {
        TERMS.contains(&term) || (column.type_category != 'N' && TEXT_TERMS.contains(&term))
    };
    let pairs = words.windows(2).map(<[String]>::concat);
    words.iter().cloned().chain(pairs).any(|term| {
        let term = term.trim_end_matches(|c: char| c.is_ascii_digit());
        term.contains("password") || is_term(term) || term.strip_suffix('s').is_some_and(is_term)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn looks_secret(name: &str, type_category: char) -> bool {
        is_secret(&Column {
            name: name.into(),
            type_category,
            ..Column::default()
        })
    }

    #[test]
    fn credentials_are_recognized_in_any_naming_style() {
        let names = "password passwordHash PASSWORDHASH encrypted_password APIKey api_keys client_secret \
                     refresh_token salt ssn cvv2 private_key_pem";
        for name in names.split(' ') {
            assert!(looks_secret(name, 'S'), "{name}");
        }
        assert!(looks_secret("ssn", 'N'));
    }

    #[test]
    fn similar_names_and_metadata_are_not_secrets() {
        for name in
            "secretary key public_key token_type credential_id content_hash basalt".split(' ')
        {
            assert!(!looks_secret(name, 'S'), "{name}");
        }
        for (name, category) in [
            ("input_tokens", 'N'),
            ("has_password", 'B'),
            ("password_set", 'D'),
        ] {
            assert!(!looks_secret(name, category), "{name}");
        }
    }
}
