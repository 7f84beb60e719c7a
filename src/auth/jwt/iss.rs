//! Which `iss` claims belong to an issuer. Pure.
//!
//! Usually that is one exact string. Microsoft Entra ID has one `iss` per tenant and signs all of them with
//! the same keys, so its issuer is a template with `{tenantid}`, and `allowed_tenants` decides which tenants
//! are accepted.

use config::identity::iss::tenant;
use config::identity::{ANY_TENANT, Issuer, TENANT_PLACEHOLDER};
use serde_json::Value;

use super::claims::Claims;
use crate::error::AuthError;

/// Whether `iss` has the issuer's form. Its tenant may still be rejected by [`check`].
pub(super) fn fits(issuer: &Issuer, iss: &str) -> bool {
    config::identity::iss::fits(&issuer.issuer, iss)
}

pub(super) fn is_template(issuer: &Issuer) -> bool {
    issuer.issuer.contains(TENANT_PLACEHOLDER)
}

/// Checks that the claims are from this issuer, and from one of its allowed tenants.
pub(super) fn check(issuer: &Issuer, claims: &Claims) -> Result<(), AuthError> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let iss = text("iss").filter(|iss| fits(issuer, iss));
    let iss = iss.ok_or(AuthError::Invalid { reason: "iss is not that of the issuer" })?;
    let Some(tenant) = tenant(&issuer.issuer, iss) else { return Ok(()) };
    if text("tid") != Some(tenant) {
        return Err(AuthError::Invalid { reason: "tid differs from the tenant in iss" });
    }
    if !issuer.allowed_tenants.iter().any(|it| it == ANY_TENANT || it.eq_ignore_ascii_case(tenant)) {
        return Err(AuthError::Invalid {
            reason: "the token's tenant is not in the issuer's allowed_tenants",
        });
    }
    Ok(())
}

/// Whether a key whose JWK has the member `issuer` may sign these claims. Entra's common JWKS includes keys
/// that are valid for one tenant only. The member is not standard, so it is ignored for other issuers.
pub(super) fn allows_key(issuer: &Issuer, claims: &Claims, key_issuer: &str) -> bool {
    let iss = claims.get("iss").and_then(Value::as_str).unwrap_or_default();
    tenant(&issuer.issuer, iss).is_none_or(|tenant| key_issuer.replace(TENANT_PLACEHOLDER, tenant) == iss)
}

#[cfg(test)]
mod tests {
    use config::ids::IssuerName;
    use serde_json::json;

    use super::*;

    const TEMPLATE: &str = "https://login.example/{tenantid}/v2.0";

    fn issuer(iss: &str, allowed: &[&str]) -> Issuer {
        Issuer {
            allowed_tenants: allowed.iter().map(ToString::to_string).collect(),
            ..Issuer::of(IssuerName::parse("main").expect("a name"), iss.into())
        }
    }

    fn claims(in_iss: &str, tid: &str) -> Claims {
        let claims = json!({"iss": TEMPLATE.replace(TENANT_PLACEHOLDER, in_iss), "tid": tid});
        claims.as_object().cloned().expect("an object")
    }

    #[test]
    fn a_template_accepts_the_allowed_tenants_whose_tid_matches() {
        let accepts = |allowed: &[&str], in_iss: &str, tid: &str| {
            check(&issuer(TEMPLATE, allowed), &claims(in_iss, tid)).is_ok()
        };
        assert!(accepts(&["AA-1", "bb-2"], "aa-1", "aa-1"));
        assert!(accepts(&["*"], "cc-3", "cc-3"));
        assert!(!accepts(&["aa-1"], "cc-3", "cc-3"));
        assert!(!accepts(&[], "aa-1", "aa-1"));
        assert!(!accepts(&["*"], "cc-3", "aa-1"));
        for odd in ["", "a/b", TENANT_PLACEHOLDER] {
            assert!(!accepts(&["*"], odd, odd), "{odd}");
        }
    }

    #[test]
    fn a_key_of_one_tenant_does_not_sign_for_another() {
        let allows = |key_issuer: &str| allows_key(&issuer(TEMPLATE, &["*"]), &claims("a", "a"), key_issuer);
        assert!(allows(TEMPLATE) && allows("https://login.example/a/v2.0"));
        assert!(!allows("https://login.example/b/v2.0"));
        assert!(allows_key(&issuer("https://login.example/a/v2.0", &[]), &claims("a", "a"), "anything"));
    }

    #[test]
    fn only_google_may_omit_the_scheme() {
        assert!(fits(&issuer("https://accounts.google.com", &[]), "accounts.google.com"));
        assert!(!fits(&issuer("https://id.example", &[]), "id.example"));
    }
}
