//! Browser login (OIDC authorization code flow): the callback and logout endpoints, and the redirect to the
//! provider.

use std::sync::Arc;

use auth::Verifiers;
use auth::login::{self, CookieCipher, Login, LoginError, RequestedUrl, Session};
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use message::named_values::parameters;
use message::received::Received;
use message::rejection::Rejection;
use router::{Cohort, Common};

use crate::steps::{Routed, StepServices};

/// The path prefix of the gateway's own endpoints.
const ENDPOINT_PREFIX: &str = "/.quorumgate/";
/// How much of a provider's error description is logged.
const DESCRIPTION_CHARS_MAX: usize = 300;

/// A cheap test that keeps [`handle_endpoint`] off the path of ordinary requests.
pub fn may_be_endpoint(received: &Received) -> bool {
    received.path().starts_with(ENDPOINT_PREFIX)
}

/// Handles the callback or logout endpoint. `None`: the request is for neither, and is routed as usual.
pub async fn handle_endpoint(
    services: &StepServices,
    received: &Received,
    cohort: Option<&Cohort>,
) -> Result<Option<Response<Bytes>>, Rejection> {
    let Some(common) = services.routes.common(cohort) else { return Ok(None) };
    let has_logins = common.verifiers.logins().next().is_some();
    if !has_logins {
        return Ok(None);
    }

    if received.path() == login::LOGOUT_PATH {
        let cipher = services.tokens.cookie_cipher(common.cookie_cipher);
        return Ok(Some(log_out(&common, cipher, received)));
    }
    match received.path().strip_prefix(login::CALLBACK_PATH) {
        Some(name) => callback(services, &common, received, name).await.map(Some),
        None => Ok(None),
    }
}

/// Exchanges the authorization code for tokens, and starts the session.
///
/// - `name`: the login, as the redirect URI names it.
async fn callback(
    services: &StepServices,
    common: &Common,
    received: &Received,
    name: &str,
) -> Result<Response<Bytes>, Rejection> {
    let parameter = |name| parameters(received.query(), name).next().flatten();
    let cipher = services.tokens.cookie_cipher(common.cookie_cipher);
    let unknown = || Rejection::Malformed {
        why: "the login attempt has expired or was not started here; reload the page to log in again",
    };
    let login = common.verifiers.logins().find(|login| login.id.to_string() == name).ok_or_else(unknown)?;

    let cookie = |name: &str| received.cookie(name);
    let now = services.world.clock.wall();
    let Some(pending) = parameter("state").and_then(|state| login.pending(cipher, &state, cookie, now))
    else {
        // The Back button repeats the callback of a finished login. Its code is ignored, and the session
        // stays as it is.
        Session::find(cipher, &login.id, cookie).ok_or_else(unknown)?;
        return Ok(redirect(StatusCode::SEE_OTHER, "/", Vec::new()));
    };

    let visit = received.visit();
    let sent_cookies = cookie_headers(received);
    let Some(code) = parameter("code").filter(|code| !code.is_empty()) else {
        let error_code = parameter("error").unwrap_or_default();
        let description = parameter("error_description").unwrap_or_default();
        // Keycloak's signal that the user has logged in from another tab, and that this one should start
        // again.
        if error_code == "temporarily_unavailable" && description == "authentication_expired" {
            let cookies = pending.finish(Vec::new(), &visit, &sent_cookies);
            return Ok(redirect(StatusCode::SEE_OTHER, &pending.target, cookies));
        }
        return Err(provider_error(login, &error_code, &description));
    };

    let form = pending.code_exchange_form(login, &visit, &code);
    let tokens = services.logins.exchange_code(login, form, &code, received.address().into()).await?;
    let begin = |verifiers: &Verifiers| Session::begin(verifiers, login, &tokens, &pending.nonce());
    let mut session = services.validate_session(&common.verifiers, login, received, begin).await?;

    let cookies = session.cookies(cipher, &login.id, &visit, services.world.rng.as_ref())?;
    Ok(redirect(StatusCode::SEE_OTHER, &pending.target, pending.finish(cookies, &visit, &sent_cookies)))
}

/// Logs the error that a provider has sent to the callback, and returns its rejection.
fn provider_error(login: &Login, code: &str, description: &str) -> Rejection {
    let error = LoginError::of_callback(code);
    let description: String = format!("{code} {description}").chars().take(DESCRIPTION_CHARS_MAX).collect();
    tracing::info!(login = %login.id, ?description, "{error}");
    error.into()
}

fn cookie_headers(received: &Received) -> Vec<HeaderValue> {
    received.headers().get_all(header::COOKIE).iter().cloned().collect()
}

/// Clears the browser's sessions, and redirects to the provider's logout endpoint if it has one.
fn log_out(common: &Common, cipher: CookieCipher, received: &Received) -> Response<Bytes> {
    let visit = received.visit();
    let logins: Vec<&Arc<Login>> = common.verifiers.logins().collect();
    let session = |login: &Login| Session::find(cipher, &login.id, |name| received.cookie(name));
    let provider_logout = logins.iter().find_map(|login| login.logout_url(&session(login)?, &visit));

    // The cookies of a named client are deleted only if it has a session. With many clients, deleting them
    // all would exceed the header limits of proxies.
    let ended = logins.iter().filter(|login| login.id.client.is_none() || session(login).is_some());
    let cookies = ended.flat_map(|login| Session::delete_cookies(&login.id, &visit)).collect();
    redirect(StatusCode::SEE_OTHER, provider_logout.as_deref().unwrap_or("/"), cookies)
}

/// What is needed to redirect a browser navigation to its route's login.
pub struct LoginRedirect {
    login: Arc<Login>,
    initial_cipher: CookieCipher,
    visit: RequestedUrl,
    /// The request's `Cookie` headers.
    cookies: Vec<HeaderValue>,
}

impl LoginRedirect {
    /// `None`: the route requires no login, or the request is not a navigation.
    pub fn of(routed: &Routed) -> Option<Box<Self>> {
        let route = routed.login()?;
        if routed.rule().route.access.is_optional() || !routed.received().is_navigation() {
            return None;
        }

        let login = Arc::clone(route.login);
        Some(Box::new(Self {
            login,
            initial_cipher: route.initial_cipher,
            visit: routed.received().visit(),
            cookies: cookie_headers(routed.received()),
        }))
    }

    /// Replaces a rejection for a missing or invalid credential with the redirect.
    pub fn redirect_if_unauthenticated(&self, rejection: Rejection, services: &StepServices) -> Rejection {
        let is_unauthenticated = matches!(&rejection, Rejection::Auth(error) if !error.is_forbidden());
        if !is_unauthenticated {
            return rejection;
        }

        let cipher = services.tokens.cookie_cipher(self.initial_cipher);
        let (address, cookies) = self.login.begin(cipher, &self.visit, &self.cookies, &services.world);
        Rejection::LoginRequired { answer: Box::new(redirect(StatusCode::FOUND, &address, cookies)) }
    }
}

fn redirect(status: StatusCode, address: &str, cookies: Vec<String>) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;

    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Ok(address) = HeaderValue::from_bytes(address.as_bytes()) {
        headers.insert(header::LOCATION, address);
    }
    for cookie in cookies.into_iter().filter_map(|cookie| HeaderValue::try_from(cookie.into_bytes()).ok()) {
        headers.append(header::SET_COOKIE, cookie);
    }
    response
}
