//! The hash by which `apply --if-changed` recognizes a gateway configuration.

use aws_lc_rs::digest::{SHA256, digest};
use config::gateway::GatewayConfiguration;
use config::identity::KeyMaterial;
use data_encoding::HEXLOWER;

/// Covers the settings and the public keys, but not comments, layout or file names. What nodes fill in does
/// not count either, so a revision has the ID of the files that it came from.
pub fn content_id(document: &GatewayConfiguration) -> String {
    let mut document = document.clone();
    for issuer in &mut document.issuers {
        issuer.published.clear();
        issuer.published_endpoints = None;
        for key in &mut issuer.keys {
            if let KeyMaterial::Secret { fingerprint, .. } = &mut key.material {
                *fingerprint = None;
            }
        }
    }
    let digest = digest(&SHA256, document.to_canonical_json().as_bytes());
    HEXLOWER.encode(&digest.as_ref()[..16])
}
