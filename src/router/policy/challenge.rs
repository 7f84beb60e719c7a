//! What a route adds to the plain `Bearer` challenge in `WWW-Authenticate`.
//!
//! git and wget send a password only after a `Basic` challenge. A browser opens a password dialog for one,
//! even when a script made the request, so browsers get that challenge only for a navigation.

use auth::AccessRule;
use config::access::CredentialLocation;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};
use message::received::Received;

use super::resource_metadata::ResourceMetadata;
use crate::RouteRule;

const BASIC: HeaderValue = HeaderValue::from_static("Basic realm=\"quorumgate\"");
/// Clients of a container registry learn the authentication scheme from this path.
const REGISTRY_PROBE_PATH: &str = "/v2/";

/// Prepared while the request is at hand, in case it is rejected.
#[derive(Debug)]
pub struct Challenge {
    schemes: Schemes,
    /// The URL of the resource's metadata (RFC 9728 section 5.1).
    metadata_url: Option<String>,
    /// The scopes to request, separated by spaces. Empty: none are named.
    scope: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Schemes {
    Bearer,
    Both,
    /// For registry clients, which take the realm of a `Bearer` challenge for the URL of a token service.
    Basic,
}

impl Challenge {
    /// `None`: the plain challenge is enough.
    pub fn of(rule: &RouteRule, request: &Received) -> Option<Box<Self>> {
        let AccessRule::Credential(access) = &rule.access else { return None };

        // A route with users has a `Basic` challenge with its own realm.
        let accepts_basic = access.api_keys
            && access.basic_auth.is_none()
            && access.locations.iter().any(CredentialLocation::is_authorization);
        let schemes = if !accepts_basic || has_bearer_token(request.headers()) || is_from_web_page(request) {
            Schemes::Bearer
        } else if request.path() == REGISTRY_PROBE_PATH && rule.resource_metadata.is_none() {
            Schemes::Basic
        } else {
            Schemes::Both
        };

        let mut challenge = Self { schemes, metadata_url: None, scope: String::new() };
        if rule.resource_metadata.is_some() {
            challenge.metadata_url =
                Some(ResourceMetadata::url(&request.visit().origin, request.sent_path()));
            // `scope` cannot express alternatives. Without it, a client requests the scopes that the metadata
            // lists.
            if access.any_scope.is_empty() {
                challenge.scope = access.scopes.join(" ");
            }
        } else if schemes == Schemes::Bearer {
            return None;
        }
        Some(Box::new(challenge))
    }

    /// Extends the `Bearer` challenge of a rejection with this status.
    pub fn extend(&self, status: StatusCode, headers: &mut HeaderMap) {
        let Some(bearer) = headers.get_mut(header::WWW_AUTHENTICATE) else { return };
        let is_unauthenticated = status == StatusCode::UNAUTHORIZED;

        if let Some(url) = &self.metadata_url {
            let mut parameters = format!(", resource_metadata=\"{url}\"");
            // A 403 already names the scopes that the request needs.
            if is_unauthenticated && !self.scope.is_empty() {
                parameters += &format!(", scope=\"{}\"", self.scope);
            }
            if let Ok(extended) = HeaderValue::try_from([bearer.as_bytes(), parameters.as_bytes()].concat()) {
                *bearer = extended;
            }
        }

        if !is_unauthenticated {
            return;
        }
        match self.schemes {
            Schemes::Bearer => {}
            // A header of its own, because many clients read only the first challenge in each.
            Schemes::Both => {
                headers.append(header::WWW_AUTHENTICATE, BASIC);
            }
            Schemes::Basic => *bearer = BASIC,
        }
    }
}

fn has_bearer_token(headers: &HeaderMap) -> bool {
    let scheme = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().get(.."bearer ".len()));
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "))
}

/// Whether a browser sent the request for a script, a form or an image.
fn is_from_web_page(request: &Received) -> bool {
    let headers = request.headers();
    if headers.contains_key("sec-fetch-mode") {
        return !request.is_navigation();
    }
    if headers.contains_key(header::ORIGIN) || headers.contains_key("x-requested-with") {
        return true;
    }

    // Browsers send no `Sec-Fetch-Mode` over plain HTTP. Tools that call themselves Mozilla, such as
    // PowerShell, name no language.
    let is_browser = headers.get(header::USER_AGENT).is_some_and(|it| it.as_bytes().starts_with(b"Mozilla/"))
        && headers.contains_key(header::ACCEPT_LANGUAGE);
    is_browser && !headers.contains_key(header::UPGRADE_INSECURE_REQUESTS)
}
