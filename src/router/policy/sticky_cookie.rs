//! Reads and writes the cookie of an upstream's `sticky_cookie`. Pure.
//!
//! The cookie names an endpoint, so a session stays where it is when endpoints are added, and every node
//! agrees without shared state. Several upstreams may use the same cookie. Its value therefore has one
//! `UPSTREAM-ENDPOINT` entry for each, newest first. A forged value can only select another endpoint that is
//! in service.

use std::sync::Arc;

use auth::caller_id;
use config::action::Scheme;
use config::upstream::{SameSite, StickyCookie, Upstream};
use http::{HeaderMap, HeaderValue};
use message::named_values::cookies;

const ENTRIES_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq)]
struct Session {
    upstream: u32,
    endpoint: u64,
}

impl Session {
    fn parse(entry: &str) -> Option<Self> {
        let (upstream, endpoint) = entry.split_once('-')?;
        Some(Self {
            upstream: u32::from_str_radix(upstream, 16).ok()?,
            endpoint: u64::from_str_radix(endpoint, 16).ok()?,
        })
    }
}

/// Upstreams with the same endpoint set share their sessions.
fn id_of(upstream: &Upstream) -> u32 {
    let name = upstream.endpoint_set.as_ref().map_or(upstream.name.as_str(), |set| set.as_str());
    let [a, b, c, d, ..] = caller_id::hash(&[name.as_bytes()]);
    u32::from_be_bytes([a, b, c, d])
}

fn sessions(settings: &StickyCookie, request: &HeaderMap) -> Vec<Session> {
    let mut sessions = Vec::new();
    for value in cookies(request, &settings.name).flatten() {
        let room = ENTRIES_MAX - sessions.len();
        sessions.extend(value.split('.').filter_map(Session::parse).take(room));
    }
    sessions
}

/// The request's session with `upstream`, and its position in the cookie.
fn find(upstream: &Upstream, request: &HeaderMap) -> Option<(usize, Session)> {
    let sessions = sessions(upstream.sticky_cookie.as_ref()?, request);
    let id = id_of(upstream);
    sessions.into_iter().enumerate().find(|(_, session)| session.upstream == id)
}

/// The id of the address that has the request's session.
pub fn endpoint(upstream: &Upstream, request: &HeaderMap) -> Option<u64> {
    find(upstream, request).map(|(_, session)| session.endpoint)
}

/// Of the `candidates`, which are indexes of `upstreams`, the one with the request's newest session.
pub(crate) fn newest(
    upstreams: &[Arc<Upstream>],
    candidates: impl Iterator<Item = usize>,
    request: &HeaderMap,
) -> Option<usize> {
    let with_session = candidates.filter_map(|index| Some((find(&upstreams[index], request)?.0, index)));
    with_session.min().map(|(_, index)| index)
}

/// Whether a `Set-Cookie` value sets the sticky cookie of one of `upstreams`.
pub fn is_sticky(upstreams: &[Arc<Upstream>], set_cookie: &HeaderValue) -> bool {
    let name = set_cookie.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
    upstreams.iter().filter_map(|it| it.sticky_cookie.as_ref()).any(|it| it.name.as_bytes() == name)
}

/// The `Set-Cookie` value that starts a session at `endpoint`.
pub fn start_session(
    upstream: &Upstream,
    endpoint: u64,
    request: &HeaderMap,
    scheme: Scheme,
) -> Option<HeaderValue> {
    let settings = upstream.sticky_cookie.as_ref()?;
    let new = Session { upstream: id_of(upstream), endpoint };
    let others = sessions(settings, request).into_iter().filter(|session| session.upstream != new.upstream);
    let entries = [new].into_iter().chain(others).take(ENTRIES_MAX);
    let entries: Vec<String> = entries.map(|it| format!("{:x}-{:x}", it.upstream, it.endpoint)).collect();

    let mut cookie = format!("{}={}; Path={}; HttpOnly", settings.name, entries.join("."), settings.path);
    if let Some(domain) = &settings.domain {
        cookie += &format!("; Domain={domain}");
    }
    if let Some(age) = settings.max_age {
        cookie += &format!("; Max-Age={}", age.as_secs());
    }
    cookie += match settings.same_site {
        Some(SameSite::Strict) => "; SameSite=Strict",
        Some(SameSite::Lax) => "; SameSite=Lax",
        Some(SameSite::None) => "; SameSite=None",
        None => "",
    };
    if settings.secure || scheme == Scheme::Https {
        cookie += "; Secure";
    }
    HeaderValue::try_from(cookie.into_bytes()).ok()
}
