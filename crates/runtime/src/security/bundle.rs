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
use super::trust::ca_scope;

/// Maximum bundle size: several hundred certificates.
pub(super) const MAX_BUNDLE_BYTES: usize = 256 << 10;

/// A role's own CAs, signer first, and the CA certificates of the other roles.
#[derive(Debug)]
pub(super) struct Bundle {
    pub(super) role_cas: Vec<Authority>,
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

fn malformed(reason: impl Into<String>) -> SecurityError {
    SecurityError::Bundle(reason.into())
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
            role_cas: Vec::new(),
            others: Vec::new(),
        };
        let text = strip_boms(text);
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            match section.map_err(|error| malformed(pem_error(&error)))? {
                (SectionKind::Certificate, der) => bundle.others.push(der.into()),
                (SectionKind::PrivateKey, der) => {
                    let missing_certificate =
                        || malformed("a private key precedes its certificate");
                    let certificate = bundle.others.pop().ok_or_else(missing_certificate)?;
                    let scope = ca_scope(&certificate).ok_or_else(|| {
                        malformed("a private key does not belong to the CA of a gcache role")
                    })?;
                    let key = PrivateKeyDer::Pkcs8(der.into());
                    let key = KeyPair::try_from(&key).map_err(|error| {
                        malformed(format!("failed to parse a private key: {error}"))
                    })?;
                    bundle.role_cas.push(Authority {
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
        let first = bundle.role_cas.first().map(|ca| &ca.scope);
        match first {
            None => Err(malformed("found no CA certificate with a private key")),
            Some(first) if bundle.role_cas.iter().any(|ca| ca.scope != *first) => {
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
        for authority in &self.role_cas {
            match validity(&authority.certificate) {
                Some((not_before, _)) if now < not_before => {
                    reason = "the CA is not valid yet: check the clock"
                }
                Some((_, not_after)) if now < not_after => return Ok((authority, not_after)),
                _ => {}
            }
        }
        Err(SecurityError::Authority(reason.to_owned()))
    }

    /// Returns all CA certificates in the bundle.
    pub(super) fn trusted(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        let role_cas = self.role_cas.iter().map(|ca| &ca.certificate);
        role_cas.chain(&self.others)
    }

    fn write(&self) -> String {
        let scope = &self.role_cas[0].scope;
        let mut text = format!(
            "CA bundle for cluster {}, role \"{}\". Contains private keys: keep it secret.\n",
            scope.cluster,
            scope.role.word()
        );
        for ca in &self.role_cas {
            text.push_str(&certificate(&ca.certificate));
            text.push_str(&section("PRIVATE KEY", ca.key.serialize_der()));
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

/// Generates the bundles of a new cluster, with CAs that expire at `now + lifetime`.
///
/// # Errors
/// The system's random number generator failed, or the cluster name is invalid.
pub fn new_bundles(
    cluster: &str,
    now: SystemTime,
    lifetime: Duration,
) -> Result<Bundles, SecurityError> {
    let authorities = Role::ALL.map(|role| {
        let cluster = cluster.to_owned();
        Authority::new(Scope { cluster, role }, None, now, lifetime)
    });
    let authorities: Result<Vec<_>, _> = authorities.into_iter().collect();
    Ok(encode_bundles(
        authorities?
            .into_iter()
            .map(|authority| vec![authority])
            .collect(),
    ))
}

/// Encodes a bundle for each role, from CAs grouped by role.
fn encode_bundles(by_role: Vec<Vec<Authority>>) -> Bundles {
    let certificates: Vec<Vec<_>> = by_role
        .iter()
        .map(|authorities| {
            authorities
                .iter()
                .map(|ca| ca.certificate.clone())
                .collect()
        })
        .collect();
    let roles = by_role.into_iter().enumerate();
    roles
        .map(|(index, role_cas)| {
            let others = certificates.iter().enumerate();
            let others = others.filter(|(other, _)| *other != index);
            let role = role_cas[0].scope.role;
            let others = others
                .flat_map(|(_, role_certificates)| role_certificates.clone())
                .collect();
            (role, Bundle { role_cas, others }.write())
        })
        .collect()
}

/// PEM files issued from a bundle for a third-party client.
#[derive(Clone)]
pub struct ClientPemFiles {
    /// The certificate, in PEM form.
    pub certificate: String,
    /// The private key.
    pub key: String,
    /// The CA certificates of all roles.
    pub authorities: String,
}

impl std::fmt::Debug for ClientPemFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientPemFiles")
            .field("certificate", &self.certificate)
            .field("authorities", &self.authorities)
            .finish_non_exhaustive()
    }
}

/// Issues a certificate for `name` in the bundle's role. It expires at `now + lifetime`, or with the CA if that is
/// earlier.
///
/// # Errors
/// The bundle is malformed, or has no currently valid CA.
pub fn issue(
    bundle: &str,
    name: &str,
    now: SystemTime,
    lifetime: Duration,
) -> Result<ClientPemFiles, SecurityError> {
    let bundle = Bundle::read(bundle)?;
    let (authority, not_after) = bundle.signer(now)?;
    let identity = Identity::new(&authority.scope.cluster, authority.scope.role, name);
    let issued = authority.issue(&identity, now, not_after.min(now + lifetime))?;
    Ok(ClientPemFiles {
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
    lifetime: Duration,
) -> Result<(Step, Bundles), SecurityError> {
    let parsed = bundles.iter().map(|(_, text)| Bundle::read(text));
    let parsed: Result<Vec<_>, _> = parsed.collect();
    let mut by_role: Vec<_> = parsed?.into_iter().map(|bundle| bundle.role_cas).collect();
    let steps: Result<Vec<_>, _> = by_role
        .iter()
        .map(|authorities| next_step(authorities))
        .collect();
    let steps = steps?;
    let cluster = &by_role[0][0].scope.cluster;
    let is_same_cluster = by_role
        .iter()
        .all(|authorities| authorities[0].scope.cluster == *cluster);
    let step = steps[0];
    if !is_same_cluster || steps.iter().any(|other| *other != step) {
        return Err(malformed(
            "the bundles belong to different clusters, or are at different steps of a rotation",
        ));
    }
    for authorities in &mut by_role {
        match step {
            Step::Introduce => {
                let newest = authorities.iter().filter_map(not_before).max();
                authorities.push(Authority::new(
                    authorities[0].scope.clone(),
                    newest,
                    now,
                    lifetime,
                )?);
            }
            Step::Switch => authorities.sort_by_key(|authority| Reverse(not_before(authority))),
            Step::Retire => authorities.truncate(1),
        }
    }
    Ok((step, encode_bundles(by_role)))
}

fn not_before(authority: &Authority) -> Option<SystemTime> {
    validity(&authority.certificate).map(|(not_before, _)| not_before)
}

/// The next rotation step for a role with these CAs. The new CA has the latest start of validity.
fn next_step(authorities: &[Authority]) -> Result<Step, SecurityError> {
    let starts: Vec<_> = authorities.iter().map(not_before).collect();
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
    fn a_rotation_cycles_through_three_steps() {
        let now = calendar();
        let mut bundles = new_bundles("east", now, DAY).unwrap();
        let first = bundles.clone();
        for (index, (expected, keys, trusted)) in [
            (Step::Introduce, 2, 6),
            (Step::Switch, 2, 6),
            (Step::Retire, 1, 3),
            (Step::Introduce, 2, 6),
        ]
        .into_iter()
        .enumerate()
        {
            let later = now + Duration::from_secs(index as u64 + 1);
            let (step, next) = rotate(&bundles, later, DAY).unwrap();
            assert_eq!(step, expected);
            for (role, text) in &next {
                let bundle = Bundle::read(text).unwrap();
                assert_eq!(bundle.role_cas[0].scope.role, *role);
                assert_eq!(
                    (bundle.role_cas.len(), bundle.trusted().count()),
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
        let certificates = |bundles: &Bundles| -> Vec<_> {
            let role_cas = Bundle::read(&bundles[0].1).unwrap().role_cas;
            role_cas
                .into_iter()
                .map(|authority| authority.certificate)
                .collect()
        };
        let original = certificates(&bundles);
        for expected in [Step::Introduce, Step::Switch, Step::Retire] {
            let (step, next) = rotate(&bundles, now, DAY).unwrap();
            assert_eq!(step, expected);
            let (before, after) = (certificates(&bundles), certificates(&next));
            assert!(after.contains(&before[0]) && before.contains(&after[0]));
            bundles = next;
        }
        let remaining = certificates(&bundles);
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
        assert_eq!(signer.certificate, bundle.role_cas[1].certificate);
    }

    #[test]
    fn an_invalid_bundle_is_explained() {
        let bundles = new_bundles("east", calendar(), DAY).unwrap();
        let text = &bundles[0].1;
        let key = text.find("-----BEGIN PRIVATE").unwrap();
        for (text, reason) in [
            ("", "no CA certificate with a private key"),
            (&text[key..], "precedes its certificate"),
            (&text.replace("PRIVATE", "PUBLIC"), "not a certificate or"),
            (&format!("{text}{}", bundles[1].1), "several roles"),
        ] {
            let error = Bundle::read(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{reason}: {error}");
        }
    }
}
