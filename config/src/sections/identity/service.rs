//! The rules for an issuer that is an auth service.

use super::Issuer;
use crate::http::parse_header_name;
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, Section, names};

const CLAIM_KEYS: [&str; 3] = ["tenant_claim", "client_claim", "scope_claim"];
const DEFAULT_TENANT_CLAIM: &str = "tenant";

impl Issuer {
    /// Whether every approval by its `service` must name a tenant, because `tenant_claim` is set.
    pub fn requires_tenant(&self) -> bool {
        self.tenant_claim != DEFAULT_TENANT_CLAIM
    }
}

pub(super) fn check(issuer: &mut Partial<Issuer>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    for key in names(&Issuer::keys()) {
        let Some(field) = fields.get(key) else { continue };
        if CLAIM_KEYS.contains(&key) {
            field.parse(diagnostics, parse_header_name);
        } else if key != "service" {
            field
                .report_key(diagnostics, format!("`{key}` together with `service`"), "only one of them")
                .help = Some(
                "the service verifies credentials itself; to accept JWTs too, add a second issuer".into(),
            );
        }
    }

    // A stored value that equals its default counts as absent. Header names ignore case, so another spelling
    // records that the key was set.
    if issuer.tenant_claim.as_deref() == Some(DEFAULT_TENANT_CLAIM) {
        issuer.tenant_claim = Some("Tenant".to_owned());
    }
}
