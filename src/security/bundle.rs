//! CA bundles: the PEM file given to each role's processes, and its rotation.
//!
//! A bundle contains the CAs of its own role with their keys, and the CA certificates of the other roles. The first CA
//! signs. During a rotation, each role has two.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::SecurityError;
use super::authority::Authority;
use super::identity::{Identity, Role, Scope};
use super::roots::validity;
use super::source::{pem_error, strip_boms};
use super::trust::scope_of;

/// Maximum bundle size: several hundred certificates.
pub(super) const MAX_BUNDLE_BYTES: usize = 256 << 10;

/// A role's own CAs, signer first, and the CA certificates of the other roles.
#[derive(Debug)]
pub(super) struct Bundle {
    pub(super) own: Vec<Authority>,
    pub(super) others: Vec<CertificateDer<'static>>,
}

/// A step of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The new CAs are trusted, but the old ones still sign.
    Introduce,
    /// The new CAs sign.
    Switch,
    /// The old CAs are no longer trusted.
    Retire,
}

fn malformed(why: impl Into<String>) -> SecurityError {
    SecurityError::Bundle(why.into())
}

impl Bundle {
    /// Parses a bundle.
    pub(super) fn read(text: &str) -> Result<Self, SecurityError> {
        if text.len() > MAX_BUNDLE_BYTES {
            return Err(malformed(format!(
                "the bundle is larger than {MAX_BUNDLE_BYTES} bytes"
            )));
        }
        let mut bundle = Self {
            own: Vec::new(),
            others: Vec::new(),
        };
        let text = strip_boms(text);
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            match section.map_err(|error| malformed(pem_error(&error)))? {
                (SectionKind::Certificate, der) => bundle.others.push(der.into()),
                (SectionKind::PrivateKey, der) => {
                    let alone = || malformed("a private key precedes its certificate");
                    let certificate = bundle.others.pop().ok_or_else(alone)?;
                    let scope = scope_of(&certificate).ok_or_else(|| {
                        malformed("a private key does not belong to the CA of a gcache role")
                    })?;
                    let key = PrivateKeyDer::Pkcs8(der.into());
                    let key = KeyPair::try_from(&key).map_err(|error| {
                        malformed(format!("failed to parse a private key: {error}"))
                    })?;
                    bundle.own.push(Authority {
                        scope,
                        certificate,
                        key,
                    });
                }
                _ => {
                    return Err(malformed(
                        "found a PEM section that is not a certificate or a PKCS#8 key",
                    ));
                }
            }
        }
        let first = bundle.own.first().map(|own| &own.scope);
        match first {
            None => Err(malformed("found no CA certificate with a private key")),
            Some(first) if bundle.own.iter().any(|own| own.scope != *first) => {
                Err(malformed("found CA keys for several roles"))
            }
            Some(_) => Ok(bundle),
        }
    }

    /// The CA that signs at `now`, and when it expires: the first one that is within its validity period.
    pub(super) fn signer(
        &self,
        now: SystemTime,
    ) -> Result<(&Authority, SystemTime), SecurityError> {
        let mut reason = "the CA has expired: run gcache certs rotate";
        for authority in &self.own {
            match validity(&authority.certificate) {
                Some((begins, _)) if now < begins => {
                    reason = "the CA is not valid yet: check the clock"
                }
                Some((_, ends)) if now < ends => return Ok((authority, ends)),
                _ => {}
            }
        }
        Err(SecurityError::Authority(reason.to_owned()))
    }

    /// Returns all CA certificates in the bundle.
    pub(super) fn trusted(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        let own = self.own.iter().map(|own| &own.certificate);
        own.chain(&self.others)
    }

    fn write(&self) -> String {
        let scope = &self.own[0].scope;
        let mut text = format!(
            "CA bundle for cluster {}, role \"{}\". Contains private keys: keep it secret.\n",
            scope.cluster,
            scope.role.word()
        );
        for own in &self.own {
            text.push_str(&certificate(&own.certificate));
            text.push_str(&section("PRIVATE KEY", own.key.serialize_der()));
        }
        text.extend(self.others.iter().map(certificate));
        text
    }
}

/// Encodes a PEM section.
fn section(tag: &str, der: impl Into<Vec<u8>>) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(tag, der), lines)
}

fn certificate(certificate: &CertificateDer<'static>) -> String {
    section("CERTIFICATE", certificate.to_vec())
}

/// The bundles of a cluster's roles, by role.
pub type Bundles = Vec<(Role, String)>;

/// Generates the bundles of a new cluster, with CAs that expire at `now + valid`.
///
/// # Errors
/// The system's random number generator failed, or the cluster name is invalid.
pub fn new_bundles(
    cluster: &str,
    now: SystemTime,
    valid: Duration,
) -> Result<Bundles, SecurityError> {
    let authorities = Role::ALL.map(|role| {
        let cluster = cluster.to_owned();
        Authority::new(Scope { cluster, role }, None, now, valid)
    });
    let authorities: Result<Vec<_>, _> = authorities.into_iter().collect();
    Ok(encode_bundles(
        authorities?.into_iter().map(|one| vec![one]).collect(),
    ))
}

/// Encodes a bundle for each role, from CAs grouped by role.
fn encode_bundles(by_role: Vec<Vec<Authority>>) -> Bundles {
    let certificates: Vec<Vec<_>> = by_role
        .iter()
        .map(|own| own.iter().map(|own| own.certificate.clone()).collect())
        .collect();
    let all = by_role.into_iter().enumerate();
    all.map(|(at, own)| {
        let others = certificates.iter().enumerate();
        let others = others.filter(|(other, _)| *other != at);
        let role = own[0].scope.role;
        let others = others.flat_map(|(_, of_role)| of_role.clone()).collect();
        (role, Bundle { own, others }.write())
    })
    .collect()
}

/// PEM files issued from a bundle for a third-party client.
#[derive(Clone)]
pub struct ForeignFiles {
    /// The certificate, in PEM form.
    pub certificate: String,
    /// The private key.
    pub key: String,
    /// The CA certificates of all roles.
    pub authorities: String,
}

impl std::fmt::Debug for ForeignFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ForeignFiles")
            .field("certificate", &self.certificate)
            .field("authorities", &self.authorities)
            .finish_non_exhaustive()
    }
}

/// Issues a certificate for `name` in the bundle's role. It expires at `now + valid`, or with the CA if that is
/// earlier.
///
/// # Errors
/// The bundle is malformed, or has no currently valid CA.
pub fn issue(
    bundle: &str,
    name: &str,
    now: SystemTime,
    valid: Duration,
) -> Result<ForeignFiles, SecurityError> {
    let bundle = Bundle::read(bundle)?;
    let (authority, ends) = bundle.signer(now)?;
    let identity = Identity::new(&authority.scope.cluster, authority.scope.role, name);
    let issued = authority.issue(&identity, now, ends.min(now + valid))?;
    Ok(ForeignFiles {
        certificate: certificate(&issued.certificate),
        key: section("PRIVATE KEY", issued.key.secret_der()),
        authorities: bundle.trusted().map(certificate).collect(),
    })
}

/// Performs the next of the three steps of an online CA rotation. All processes must load the resulting bundles before
/// the following step.
///
/// # Errors
/// A bundle is malformed, or the bundles differ in cluster or rotation step.
pub fn rotate(
    bundles: &Bundles,
    now: SystemTime,
    valid: Duration,
) -> Result<(Step, Bundles), SecurityError> {
    let read = bundles.iter().map(|(_, text)| Bundle::read(text));
    let read: Result<Vec<_>, _> = read.collect();
    let mut own: Vec<_> = read?.into_iter().map(|bundle| bundle.own).collect();
    let steps: Result<Vec<_>, _> = own.iter().map(|own| step_of(own)).collect();
    let steps = steps?;
    let cluster = &own[0][0].scope.cluster;
    let is_one = own.iter().all(|own| own[0].scope.cluster == *cluster);
    let step = steps[0];
    if !is_one || steps.iter().any(|other| *other != step) {
        return Err(malformed(
            "the bundles belong to different clusters, or are at different steps of a rotation",
        ));
    }
    for own in &mut own {
        match step {
            Step::Introduce => {
                let newest = own.iter().filter_map(begins).max();
                own.push(Authority::new(own[0].scope.clone(), newest, now, valid)?);
            }
            Step::Switch => own.sort_by_key(|authority| Reverse(begins(authority))),
            Step::Retire => own.truncate(1),
        }
    }
    Ok((step, encode_bundles(own)))
}

fn begins(authority: &Authority) -> Option<SystemTime> {
    validity(&authority.certificate).map(|(begins, _)| begins)
}

/// The next rotation step for a role with these CAs. The new CA has the latest start of validity.
fn step_of(own: &[Authority]) -> Result<Step, SecurityError> {
    let starts: Vec<_> = own.iter().map(begins).collect();
    match starts[..] {
        [_] => Ok(Step::Introduce),
        // Release dddd134 can write two CAs whose validity starts in the same second. Either could be the old CA, so a
        // third replaces both.
        [first, second] if first == second => Ok(Step::Introduce),
        [first, second] | [first, _, second] if first < second => Ok(Step::Switch),
        [first, second] | [first, _, second] if first > second => Ok(Step::Retire),
        _ => Err(malformed(
            "found more CAs for the bundle's role than a rotation uses",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::calendar;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn a_rotation_has_three_steps_and_begins_again() {
        let now = calendar();
        let mut bundles = new_bundles("east", now, DAY).unwrap();
        let first = bundles.clone();
        for (at, (expected, keys, trusted)) in [
            (Step::Introduce, 2, 6),
            (Step::Switch, 2, 6),
            (Step::Retire, 1, 3),
            (Step::Introduce, 2, 6),
        ]
        .into_iter()
        .enumerate()
        {
            let later = now + Duration::from_secs(at as u64 + 1);
            let (step, next) = rotate(&bundles, later, DAY).unwrap();
            assert_eq!(step, expected);
            for (role, text) in &next {
                let bundle = Bundle::read(text).unwrap();
                assert_eq!(bundle.own[0].scope.role, *role);
                assert_eq!(
                    (bundle.own.len(), bundle.trusted().count()),
                    (keys, trusted)
                );
            }
            bundles = next;
        }
        let mixed = vec![first[0].clone(), bundles[1].clone(), bundles[2].clone()];
        let error = rotate(&mixed, now, DAY).unwrap_err().to_string();
        assert!(error.contains("different steps"), "{error}");
    }

    /// Rotates three times, and asserts that this replaces every CA and never drops the previous step's signer.
    fn assert_rotation_completes(mut bundles: Bundles, now: SystemTime) {
        let own = |bundles: &Bundles| -> Vec<_> {
            let own = Bundle::read(&bundles[0].1).unwrap().own;
            own.into_iter().map(|it| it.certificate).collect()
        };
        let original = own(&bundles);
        for expected in [Step::Introduce, Step::Switch, Step::Retire] {
            let (step, next) = rotate(&bundles, now, DAY).unwrap();
            assert_eq!(step, expected);
            let (before, after) = (own(&bundles), own(&next));
            assert!(after.contains(&before[0]) && before.contains(&after[0]));
            bundles = next;
        }
        let remaining = own(&bundles);
        assert!(remaining.len() == 1 && !original.contains(&remaining[0]));
    }

    #[test]
    fn a_rotation_completes_when_the_clock_stands_still_or_goes_back() {
        let now = calendar();
        for later in [now, now - Duration::from_secs(3600)] {
            assert_rotation_completes(new_bundles("east", now, DAY).unwrap(), later);
        }
    }

    #[test]
    fn bundles_with_two_cas_from_the_same_second_recover() {
        let now = calendar();
        let tied = Role::ALL.map(|role| {
            let cluster = "east".to_owned();
            let scope = Scope { cluster, role };
            let new = || Authority::new(scope.clone(), None, now, DAY).unwrap();
            vec![new(), new()]
        });
        assert_rotation_completes(encode_bundles(tied.into()), now);
    }

    #[test]
    fn the_new_ca_signs_once_the_old_one_has_expired() {
        let now = calendar();
        let expired = new_bundles("east", now - 2 * DAY, DAY).unwrap();
        let error = issue(&expired[0].1, "ann", now, DAY).unwrap_err();
        assert!(error.to_string().contains("the CA has expired"), "{error}");
        let (_, rotated) = rotate(&expired, now, DAY).unwrap();
        let bundle = Bundle::read(&rotated[0].1).unwrap();
        let (signer, _) = bundle.signer(now).unwrap();
        assert_eq!(signer.certificate, bundle.own[1].certificate);
    }

    #[test]
    fn what_is_no_bundle_is_named() {
        let bundles = new_bundles("east", calendar(), DAY).unwrap();
        let text = &bundles[0].1;
        let key = text.find("-----BEGIN PRIVATE").unwrap();
        for (text, why) in [
            ("", "no CA certificate with a private key"),
            (&text[key..], "precedes its certificate"),
            (&text.replace("PRIVATE", "PUBLIC"), "not a certificate or"),
            (&format!("{text}{}", bundles[1].1), "several roles"),
        ] {
            let error = Bundle::read(text).unwrap_err().to_string();
            assert!(error.contains(why), "{why}: {error}");
        }
    }
}
