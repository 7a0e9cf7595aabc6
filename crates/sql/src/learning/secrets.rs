//! Recognizes tables and columns that probably hold credentials or identity numbers, by name and type. Pure.

use gcache_types::sql_names::words;

/// A column's name, and the `pg_type.typcategory` of its type.
pub type Column<'a> = (&'a str, char);

/// Terms that mark a secret of any type. A term can be written as one word or several, and in the plural.
const TERMS: &[&str] = &[
    "accesskey",
    "activationcode",
    "activationdigest",
    "activationkey",
    "apikey",
    "authcode",
    "authkey",
    "authorizationcode",
    "backupcode",
    "cardnumber",
    "credential",
    "creditcard",
    "cvc",
    "cvv",
    "encryptionkey",
    "hashedkey",
    "invitationcode",
    "invitationkey",
    "invitecode",
    "invitekey",
    "keyhash",
    "licensekey",
    "masterkey",
    "otp",
    "passcode",
    "passhash",
    "passphrase",
    "passwd",
    "privatekey",
    "privkey",
    "pw",
    "pwd",
    "pwhash",
    "recoverycode",
    "rememberdigest",
    "resetcode",
    "resetdigest",
    "secret",
    "secretkey",
    "securitystamp",
    "sessionkey",
    "signingkey",
    "socialsecurity",
    "ssn",
    "totp",
    "verificationcode",
];

/// Terms that mark a secret only in a non-numeric column. In a numeric column they are counts or rates, as in
/// `input_tokens`.
const TEXT_TERMS: &[&str] = &[
    "accesstoken",
    "authtoken",
    "ciphertext",
    "crypt",
    "encrypted",
    "hmac",
    "jwt",
    "pass",
    "salt",
    "token",
    "verifier",
];

/// Terms that mark a table of credentials anywhere in its name, in addition to [`TERMS`].
const TABLE_TERMS: &[&str] = &[
    "2fa",
    "authtoken",
    "mfa",
    "oauth",
    "secondfactor",
    "twofactor",
];

/// Final words that mark a table of credentials: `access_tokens`, but not `token_usage`.
const TABLE_ENDINGS: &[&str] = &[
    "accesstoken",
    "invitation",
    "invite",
    "refreshtoken",
    "session",
    "token",
    "variable",
];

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
fn is_secret((name, category): Column<'_>) -> bool {
    let words = words(name);
    // Booleans, dates, enums and intervals.
    let is_harmless = "BDET".contains(category);
    if is_harmless
        || words
            .last()
            .is_some_and(|last| METADATA.contains(&last.as_str()))
    {
        return false;
    }
    has_secret_term(&words) || (category != 'N' && has_term(&words, TEXT_TERMS))
}

/// Whether `column` looks like a secret, or is the plaintext beside an encrypted column, as `value` is beside
/// `encrypted_value`.
pub fn is_secret_among<'a>(
    mut columns: impl Iterator<Item = Column<'a>>,
    column: Column<'_>,
) -> bool {
    let is_ciphertext = |other: Column<'_>| {
        let plain = other.0.strip_prefix("encrypted_");
        plain.or_else(|| other.0.strip_suffix("_encrypted")) == Some(column.0) && is_secret(other)
    };
    is_secret(column) || columns.any(is_ciphertext)
}

/// Whether a table's name suggests that its rows are credentials. Their columns often have neutral names, as in
/// `api_keys.key`.
pub fn is_credential_table(name: &str) -> bool {
    let words = words(name);
    let (first, last) = (words.first(), words.last());
    has_secret_term(&words)
        || has_term(&words, TABLE_TERMS)
        || first.is_some_and(|first| first == "session")
        || last.is_some_and(|last| is_term(last, TABLE_ENDINGS))
}

/// Whether a table or column of this name may hold secrets, whatever its type.
pub fn is_secret_name(name: &str) -> bool {
    let words = words(name);
    let is_metadata = words
        .last()
        .is_some_and(|last| METADATA.contains(&last.as_str()));
    !is_metadata && (is_credential_table(name) || has_term(&words, TEXT_TERMS))
}

fn has_secret_term(words: &[String]) -> bool {
    has_term(words, TERMS) || candidates(words).any(|word| word.contains("password"))
}

fn has_term(words: &[String], terms: &[&str]) -> bool {
    candidates(words).any(|word| is_term(&word, terms))
}

/// The words, and each pair of neighbors as one word.
fn candidates(words: &[String]) -> impl Iterator<Item = String> {
    let pairs = words.windows(2).map(<[String]>::concat);
    words.iter().cloned().chain(pairs)
}

/// Ignores trailing digits and a plural ending.
fn is_term(word: &str, terms: &[&str]) -> bool {
    let word = word.trim_end_matches(|c: char| c.is_ascii_digit());
    terms.contains(&word)
        || word
            .strip_suffix('s')
            .is_some_and(|word| terms.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_recognized_in_any_naming_style() {
        let names = "password passwordHash PASSWORDHASH encrypted_password APIKey api_keys client_secret \
                     refresh_token salt ssn cvv2 private_key_pem pass_crypt hmac_key encrypted_ca_key \
                     invite_key auth_code authorizationCode code_verifier";
        for name in names.split(' ') {
            assert!(is_secret((name, 'S')), "{name}");
        }
        assert!(is_secret(("ssn", 'N')));
    }

    #[test]
    fn tables_of_credentials_are_recognized_by_name() {
        let names = "api_keys UserApiKey user_second_factors ci_variables one_time_passwords sessions \
                     session_activations django_session authtoken_token oauth2_provider_grant mfa_factors invites";
        for name in names.split(' ') {
            assert!(is_credential_table(name), "{name}");
        }
        for name in "users features events public_keys keyboards token_usage passengers".split(' ')
        {
            assert!(!is_credential_table(name), "{name}");
        }
    }

    #[test]
    fn similar_names_and_metadata_are_not_secrets() {
        for name in
            "secretary key state_key public_key token_type credential_id content_hash basalt bypass"
                .split(' ')
        {
            assert!(!is_secret((name, 'S')), "{name}");
        }
        for (name, category) in [
            ("input_tokens", 'N'),
            ("pass_rate", 'N'),
            ("has_password", 'B'),
            ("password_set", 'D'),
        ] {
            assert!(!is_secret((name, category)), "{name}");
        }
    }
}
