//! Logins that wait for the provider's callback.
//!
//! Each login has its own cookie, because tabs that start at the same time do not see each other's cookies.
//! The cookie is small: its encryption binds it to the client and the `state`, from which the nonce and the
//! PKCE verifier are derived. A long return URL goes into one of two shared cookies. If another tab
//! overwrites that, the login returns to the URL's path.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderValue;
use serde::{Deserialize, Serialize};
use world::{UnixMs, World};

use super::{
    COOKIE_PREFIX, COOKIE_VALUE_BYTES_MAX, CookieCipher, Login, RequestedUrl, Session, form, with_query,
};

/// How long a user may take to log in.
const TIMEOUT_MS: u64 = 15 * 60_000;
const MAX_AGE: &str = "; Max-Age=900";
/// A longer return URL is stored in one of [`TARGET_COOKIES`].
const INLINE_TARGET_BYTES_MAX: usize = 512;
const TARGET_COOKIES: [&str; 2] = ["quorumgate-login-url.0", "quorumgate-login-url.1"];
/// The cookies of all pending logins of a browser. The oldest are deleted first.
const PENDING_BYTES_MAX: usize = 8_000;
/// The same together with a new session. It leaves room in the default `header_bytes_max`.
const TOTAL_BYTES_MAX: usize = 12_000;
/// A smaller cookie counts as this size, which bounds their number.
const COOKIE_BYTES_MIN: usize = 250;

#[derive(Serialize, Deserialize)]
struct Stored {
    target: String,
    at: UnixMs,
}

/// A login whose callback has arrived.
pub struct PendingLogin {
    cipher: CookieCipher,
    state: String,
    /// The path and query to return to.
    pub target: String,
    /// The cookie that held a long target.
    target_cookie: Option<&'static str>,
}

impl std::fmt::Debug for PendingLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingLogin(..)")
    }
}

impl Login {
    /// Starts a login. Returns the provider's authorization URL, and the `Set-Cookie` values.
    ///
    /// - `sent`: the request's `Cookie` headers.
    pub fn begin(
        &self,
        cipher: CookieCipher,
        visit: &RequestedUrl,
        sent: &[HeaderValue],
        world: &World,
    ) -> (String, Vec<String>) {
        let mut random = [0; 32];
        world.rng.fill(&mut random);
        let state = URL_SAFE_NO_PAD.encode(random);
        let sent = gateway_cookies(sent, visit);
        let encrypt = |target: &str| {
            let stored = Stored { target: target.to_owned(), at: world.clock.wall() };
            cipher.encrypt(&self.purpose(&state), &stored, world.rng.as_ref())
        };

        // The login's own cookie holds as much of the return URL as fits: all of it, its path, or `/`.
        let path = visit.target.split('?').next().unwrap_or("/");
        let inline =
            [visit.target.as_str(), path].into_iter().find(|target| target.len() <= INLINE_TARGET_BYTES_MAX);
        let mut login_cookies =
            vec![visit.cookie(&cookie_name(&state), &encrypt(inline.unwrap_or("/")), MAX_AGE)];

        // A longer URL also goes into one of the two shared cookies, if possible an unused one.
        if visit.target.len() > INLINE_TARGET_BYTES_MAX {
            let value = encrypt(&visit.target);
            let preferred = usize::from(random[0] % 2);
            let is_taken = |slot: usize| sent.iter().any(|(name, _)| *name == TARGET_COOKIES[slot]);
            let slot = if is_taken(preferred) { 1 - preferred } else { preferred };
            if value.len() <= COOKIE_VALUE_BYTES_MAX {
                login_cookies.push(visit.cookie(TARGET_COOKIES[slot], &value, MAX_AGE));
            }
        }

        // The session that the request may carry was rejected, and would only take up room.
        let stale =
            Session::cookie_names(&self.id).filter(|stale| sent.iter().any(|(name, _)| name == stale));
        let mut cookies: Vec<String> = stale.map(|name| visit.delete_cookie(&name)).collect();
        cookies.extend(evict(&sent, PENDING_BYTES_MAX.saturating_sub(size(&login_cookies)), visit));
        cookies.extend(login_cookies);

        (self.authorization_url(cipher, &state, visit), cookies)
    }

    fn authorization_url(&self, cipher: CookieCipher, state: &str, visit: &RequestedUrl) -> String {
        let redirect_uri = self.redirect_uri(visit);
        let nonce = nonce(cipher, state);
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier(cipher, state).as_bytes()));
        let mut fields = vec![
            ("response_type", "code"),
            ("client_id", self.client_id.as_str()),
            ("redirect_uri", redirect_uri.as_str()),
            ("scope", self.scopes.as_str()),
            ("state", state),
            ("nonce", nonce.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ];
        fields.extend(self.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        with_query(self.endpoints.authorization.as_str(), &form(&fields))
    }

    /// The pending login that a callback's `state` refers to, unless it has expired.
    ///
    /// - `cookie`: looks up a cookie's value by name.
    pub fn pending(
        &self,
        cipher: CookieCipher,
        state: &str,
        cookie: impl Fn(&str) -> Option<String>,
        now: UnixMs,
    ) -> Option<PendingLogin> {
        let read = |name: &str| cipher.decrypt::<Stored>(&self.purpose(state), &cookie(name)?);
        let stored = read(&cookie_name(state)).filter(|it| now.0 <= it.at.0.saturating_add(TIMEOUT_MS))?;
        let (target_cookie, long) =
            TARGET_COOKIES.into_iter().find_map(|name| Some((name, read(name)?))).unzip();
        Some(PendingLogin {
            cipher,
            state: state.to_owned(),
            target: long.unwrap_or(stored).target,
            target_cookie,
        })
    }

    fn purpose(&self, state: &str) -> String {
        format!("login {} {state}", self.id)
    }
}

impl PendingLogin {
    /// The ID token must contain this nonce.
    pub fn nonce(&self) -> String {
        nonce(self.cipher, &self.state)
    }

    /// The form that exchanges an authorization code for tokens.
    pub fn code_exchange_form(&self, login: &Login, visit: &RequestedUrl, code: &str) -> String {
        form(&[
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &login.redirect_uri(visit)),
            ("code_verifier", &verifier(self.cipher, &self.state)),
        ])
    }

    /// Adds to the `Set-Cookie` values of the new `session` those that delete this login's cookies, and as
    /// many of other logins as the session needs room for.
    ///
    /// - `sent`: the request's `Cookie` headers.
    pub fn finish(
        &self,
        mut session: Vec<String>,
        visit: &RequestedUrl,
        sent: &[HeaderValue],
    ) -> Vec<String> {
        let own_name = cookie_name(&self.state);
        let (own, others): (Vec<_>, Vec<_>) = gateway_cookies(sent, visit)
            .into_iter()
            .partition(|(name, _)| *name == own_name || Some(*name) == self.target_cookie);
        let room = TOTAL_BYTES_MAX.saturating_sub(size(&session));
        session.extend(own.into_iter().map(|(name, _)| visit.delete_cookie(name)));
        session.extend(evict(&others, room, visit));
        session
    }
}

fn nonce(cipher: CookieCipher, state: &str) -> String {
    cipher.derive("nonce", state)
}

fn verifier(cipher: CookieCipher, state: &str) -> String {
    cipher.derive("verifier", state)
}

fn cookie_name(state: &str) -> String {
    format!("{COOKIE_PREFIX}login-{}", state.get(..8).unwrap_or_default())
}

fn size(cookies: &[String]) -> usize {
    cookies.iter().map(String::len).sum()
}

/// The names and sizes of the gateway's cookies in a request. Browsers send the oldest first (RFC 6265
/// section 5.4).
fn gateway_cookies<'h>(headers: &'h [HeaderValue], visit: &RequestedUrl) -> Vec<(&'h str, usize)> {
    let pairs = headers.iter().flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    let cookie = |pair: &'h [u8]| {
        let (name, _) = std::str::from_utf8(pair).ok()?.trim().split_once('=')?;
        let name = name.strip_prefix(visit.cookie_prefix()).filter(|name| name.starts_with(COOKIE_PREFIX))?;
        Some((name, pair.len().max(COOKIE_BYTES_MIN)))
    };
    pairs.filter_map(cookie).collect()
}

/// The `Set-Cookie` values that delete the oldest cookies of pending logins, until the others fit into `room`
/// bytes.
fn evict(sent: &[(&str, usize)], room: usize, visit: &RequestedUrl) -> Vec<String> {
    /// Bounds the response. The next login deletes more.
    const DELETIONS_MAX: usize = 32;
    let mut kept = 0;
    let mut deletions = Vec::new();
    for (name, bytes) in
        sent.iter().rev().filter(|(name, _)| name[COOKIE_PREFIX.len()..].starts_with("login-"))
    {
        kept += bytes;
        if kept > room && deletions.len() < DELETIONS_MAX {
            deletions.push(visit.delete_cookie(name));
        }
    }
    deletions
}
