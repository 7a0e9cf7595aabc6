//! The files of the container image that expire.

use std::path::Path;

use gcache_runtime::clock::unix_ms;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// The notice period for updating the image to a new AWS CA bundle.
const YEAR_MS: u128 = 366 * 24 * 3600 * 1000;

#[test]
fn the_rds_ca_bundle_matches_its_checksum_and_is_valid_for_a_year() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("ecs/image");
    let text = std::fs::read(folder.join("rds.pem")).unwrap();
    let digest = ring::digest::digest(&ring::digest::SHA256, &text);
    let digest: String = digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let kept = std::fs::read_to_string(folder.join("rds.pem.sha256")).unwrap();
    assert_eq!(
        kept,
        format!("{digest}  rds.pem\n"),
        "ecs/image/rds-ca writes both"
    );
    let mut count = 0;
    for certificate in CertificateDer::pem_slice_iter(&text) {
        let certificate = Certificate::from_der(&certificate.unwrap()).unwrap();
        let about = certificate.tbs_certificate();
        let end = about.validity().not_after.to_unix_duration().as_millis();
        assert!(
            end > u128::from(unix_ms()) + YEAR_MS,
            "{} expires within a year",
            about.subject()
        );
        count += 1;
    }
    // Three for each region.
    assert!(count > 75, "{count} CAs");
}
