//! Properties of the names in certificates, and of CA bundles.

use std::time::{Duration, UNIX_EPOCH};

use super::bundle::Bundle;
use super::identity::Scope;
use super::{Identity, Role, new_bundles};
use gcache_types::property::{Property, SECRET, assert_hides_secret, texts};

/// Fuzz properties of the identity names in certificates.
pub const NAMES: &[Property] = &[Property {
    name: "identity",
    check: identity,
    seeds: || {
        texts(&[
            "gcache://shop/node/n1.a",
            "gcache://shop/frontend/*",
            "gcache://shop/operator",
        ])
    },
    tokens: "gcache:// / * . - node frontend operator A",
}];

/// Fuzz properties of the bundle parser.
pub const BUNDLES: &[Property] = &[Property {
    name: "bundle",
    check: bundle,
    // The keys are random, so these seeds differ between runs in their base64 text.
    seeds: || {
        let bundles =
            new_bundles("shop", UNIX_EPOCH, Duration::from_hours(1)).expect("a valid name");
        let text = &bundles[0].1;
        let marked = text.replace("KEY-----\n", "KEY-----\n$");
        texts(&[
            text,
            &marked,
            &marked.replace('\n', " "),
            &marked.replace("KEY-----\n$", "KEY-----$"),
        ])
    },
    tokens: "$ ----- -----BEGIN -----END CERTIFICATE PRIVATE KEY \n \r \\n",
}];

/// Identities round-trip through parsing, including those derived from an arbitrary host name.
fn identity(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Ok(identity) = text.parse::<Identity>() {
        assert_eq!(identity.to_string(), text);
    }
    if let Some(scope) = Scope::from_uri(&text) {
        assert_eq!(scope.to_string(), text);
    }
    let derived = Identity::new("shop", Role::Node, &text);
    assert_eq!(derived.to_string().parse(), Ok(derived));
}

/// Errors do not leak the bundle's contents. Each `$` in the input stands for key material.
fn bundle(input: &[u8]) {
    if let Err(error) = Bundle::read(&String::from_utf8_lossy(input).replace('$', SECRET)) {
        assert_hides_secret(&format!("{error} {error:?}"));
    }
}
