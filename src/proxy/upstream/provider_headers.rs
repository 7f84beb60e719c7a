//! The headers that must not pass between a tenant and an LLM provider, or from one provider to another.
//! Pure.

use auth::AccessRule;
use config::access::CredentialLocation;
use http::request::Parts;
use http::{HeaderMap, HeaderName, header};
use llm::endpoint::KEY_HEADERS;
use message::header_set::HeaderSet;
use message::{credential, head};
use router::RouteRule;

/// They select or name the account that the provider bills.
const ACCOUNT: [&str; 8] = [
    "openai-organization",
    "openai-project",
    "anthropic-organization-id",
    "anthropic-workspace-id",
    "anthropic-user-profile-id",
    "x-goog-user-project",
    "x-goog-quota-user",
    "x-hf-bill-to",
];

/// The prefixes of response headers that show the account's limits, and so the traffic of other tenants.
const ACCOUNT_LIMITS: [&str; 5] =
    ["x-ratelimit-", "anthropic-ratelimit-", "anthropic-priority-", "anthropic-fast-", "x-litellm-key-"];

/// Where CDNs and load balancers put the client's address, besides [`HeaderSet::FORWARDING`].
const CLIENT_ADDRESS: [&str; 12] = [
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "cloudfront-viewer-address",
    "fastly-client-ip",
    "fly-client-ip",
    "true-client-ip",
    "x-azure-clientip",
    "x-azure-socketip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-original-forwarded-for",
];

const REQUEST_ID: [&str; 4] = ["request-id", "apim-request-id", "x-amzn-requestid", "x-request-id"];
const REQUEST_ID_BYTES_MAX: usize = 200;

/// Runs before the route's header edits, so that an operator can still set these headers.
pub(super) fn clean_request(headers: &mut HeaderMap) {
    head::remove(headers, |name| {
        ACCOUNT.contains(&name.as_str())
            || CLIENT_ADDRESS.contains(&name.as_str())
            || HeaderSet::of_name(name).has(HeaderSet::FORWARDING)
    });
}

/// Removes the credentials that the client or the route has meant for the route's own upstream.
pub(super) fn remove_credentials(rule: &RouteRule, request: &mut Parts) {
    if let AccessRule::Credential(access) = &rule.access {
        credential::remove(&access.locations, credential::Sources::default(), request);
    }
    credential::remove(
        &[CredentialLocation::Query("key".to_owned())],
        credential::Sources::default(),
        request,
    );

    let is_secret_of_route = |name: &HeaderName| {
        ["auth", "key", "secret", "token"].iter().any(|word| name.as_str().contains(word))
            && rule.edits.request.names().any(|edited| edited == name)
    };
    head::remove(&mut request.headers, |name| {
        name == header::COOKIE
            || KEY_HEADERS.into_iter().any(|key| key == name)
            || ACCOUNT.contains(&name.as_str())
            || is_secret_of_route(name)
    });
}

/// Whether the route leaves it to the client to authenticate with the route's own upstream.
pub(super) fn forwards_client_key(rule: &RouteRule, headers: &HeaderMap) -> bool {
    let key_headers = KEY_HEADERS;
    if rule.edits.request.names().any(|name| key_headers.contains(name)) {
        return false;
    }
    rule.route.access.credentials().is_none_or(|access| access.forward_credential)
        || key_headers.iter().any(|name| headers.contains_key(name))
}

pub fn clean_response(headers: &mut HeaderMap) {
    head::remove(headers, |name| {
        let name = name.as_str();
        ACCOUNT.contains(&name) || ACCOUNT_LIMITS.iter().any(|prefix| name.starts_with(prefix))
    });
}

/// The ID by which the provider's support finds a request.
pub fn request_id(headers: &HeaderMap) -> Option<String> {
    let id = REQUEST_ID.iter().find_map(|name| headers.get(*name))?.to_str().ok()?;
    Some(id[..id.len().min(REQUEST_ID_BYTES_MAX)].to_owned())
}
