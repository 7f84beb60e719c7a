//! Which `iss` claims the `issuer` of a configuration stands for.

use super::TENANT_PLACEHOLDER;

/// Google documents both forms for its ID tokens.
const GOOGLE: (&str, &str) = ("https://accounts.google.com", "accounts.google.com");

/// Whether `iss` has the form of `issuer`, whichever tenants that allows.
pub fn fits(issuer: &str, iss: &str) -> bool {
    if issuer.contains(TENANT_PLACEHOLDER) {
        return tenant(issuer, iss).is_some();
    }
    iss == issuer || (issuer, iss) == GOOGLE
}

/// The part of `iss` that replaces the placeholder in `issuer`.
pub fn tenant<'i>(issuer: &str, iss: &'i str) -> Option<&'i str> {
    let (before, after) = issuer.split_once(TENANT_PLACEHOLDER)?;
    let tenant = iss.strip_prefix(before)?.strip_suffix(after)?;
    let is_id = !tenant.is_empty() && tenant.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_id.then_some(tenant)
}
