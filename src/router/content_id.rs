//! The hash by which `apply --if-changed` recognizes a gateway configuration.

use aws_lc_rs::digest::{SHA256, digest};
use config::gateway::GatewayConfiguration;
use config::identity::KeyMaterial;
use data_encoding::HEXLOWER;

/// The ID of the files that have this YAML. It covers only the billing settings that they write, so another
/// release's defaults do not make a deployment tool apply unchanged files again.
pub fn content_id_of_files(document: &GatewayConfiguration, text: Option<&str>) -> String {
    text.map_or_else(|| content_id(document), |text| hash(document.with_written_billing_keys(text)))
}

/// Covers the settings and the public keys, but not comments, layout or file names. What nodes fill in does
/// not count either.
pub fn content_id(document: &GatewayConfiguration) -> String {
    hash(document.clone())
}

fn hash(mut document: GatewayConfiguration) -> String {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn file(settings: &str) -> (GatewayConfiguration, String) {
        let text = format!(
            "routes: []\nquotas:\n  credit: {{key: tenant, unit: EUR, limit: 0, period: never}}\n  \
             q: {{key: tenant, unit: EUR, limit: 9, period: month, overflow: credit, {settings}}}"
        );
        (config::gateway::parse(&text).expect("valid").value, text)
    }

    #[test]
    fn billing_defaults_do_not_change_the_id_of_a_file() {
        for settings in ["", "overflow_after: included, keep_periods: 12"] {
            let (document, text) = file(settings);

            let stored = document.without_billing_defaults(&text);
            assert_ne!(stored, document);
            assert_eq!(content_id_of_files(&document, Some(&text)), content_id(&stored));
        }
    }

    #[test]
    fn each_written_billing_setting_changes_the_id_of_a_file() {
        let edits =
            ["", "on_crash: deduct", "on_crash: forgive", "overflow_after: overage", "keep_periods: 1"];

        let ids = edits.map(file).map(|(document, text)| content_id_of_files(&document, Some(&text)));

        assert_eq!(BTreeSet::from(ids).len(), edits.len());
    }
}
