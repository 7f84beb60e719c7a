//! The `WWW-Authenticate` header of a route with `access.basic_auth`, which makes a browser prompt for the
//! password.

use config::access::Access;
use http::header::WWW_AUTHENTICATE;
use http::{HeaderMap, HeaderValue};
use message::rejection::Rejection;

/// The other challenges stay only if the route also accepts tokens or API keys.
pub(crate) fn add(access: &Access, rejection: &Rejection, headers: &mut HeaderMap) {
    let is_forbidden = match rejection {
        Rejection::Auth(error) => error.is_forbidden(),
        _ if rejection.is_rule_with_401() => false,
        _ => return,
    };
    let Some(access) = access.credentials() else { return };
    let Some(settings) = &access.basic_auth else { return };

    if access.has_only_passwords() {
        headers.remove(WWW_AUTHENTICATE);
    }
    let realm = settings.realm.replace('\\', "\\\\").replace('"', "\\\"");
    if !is_forbidden
        && let Ok(challenge) =
            HeaderValue::try_from(format!("Basic realm=\"{realm}\", charset=\"UTF-8\"").into_bytes())
    {
        headers.append(WWW_AUTHENTICATE, challenge);
    }
}
