//! Whether a route with `cache` may store a response, for how long it is fresh, and how it is revalidated
//! (RFC 9111). Pure.

use std::time::{Duration, SystemTime};

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use message::header_values;
use router::RouteRule;
use router::policy::sticky_cookie;

use super::provenance::{self, CACHE_GROUP_INVALIDATION, CACHE_GROUPS};
use crate::upstream::cache_control::{self, Directives, Visibility};
use crate::upstream::streaming;

const GROUPS_MAX: usize = 32;
/// Frameworks put their usual lifetime on errors too, and one malformed request can cause a 5xx.
const SERVER_ERROR_LIFETIME_MAX: Duration = Duration::from_secs(10);

/// Why a response is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotStored {
    Status,
    NoStore,
    Private,
    Authorization,
    SetCookie,
    Vary,
    NoLifetime,
    Expired,
    TooManyGroups,
    Stream,
    TooLarge,
    Trailers,
    CacheFull,
    Purged,
}

impl NotStored {
    /// The `detail` of `Cache-Status`.
    pub fn detail(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::NoStore => "no-store",
            Self::Private => "private",
            Self::Authorization => "authorization",
            Self::SetCookie => "set-cookie",
            Self::Vary => "vary",
            Self::NoLifetime => "no-lifetime",
            Self::Expired => "expired",
            Self::TooManyGroups => "too-many-groups",
            Self::Stream => "stream",
            Self::TooLarge => "too-large",
            Self::Trailers => "trailers",
            Self::CacheFull => "cache-full",
            Self::Purged => "purged",
        }
    }
}

/// The conditions under which a response may be reused.
#[derive(Debug)]
pub(super) struct Freshness {
    pub visibility: Visibility,
    /// Counted from when its request was sent. Zero: each use needs a revalidation.
    pub fresh_for: Duration,
    pub vary: Vec<HeaderName>,
}

impl Freshness {
    /// `now` stands in for a missing `Date`.
    pub fn of(
        rule: &RouteRule,
        method: &Method,
        status: StatusCode,
        headers: &HeaderMap,
        now: SystemTime,
    ) -> Result<Self, NotStored> {
        let directives = Directives::parse(headers).ok_or(NotStored::NoStore)?;
        check_storable(rule, status, headers, &directives)?;
        let vary = vary(rule, headers).ok_or(NotStored::Vary)?;

        // Only the upstream knows whether a POST writes, and a hit would keep the next one from it.
        let is_post = method == Method::POST;
        let keep_for = rule.route.cache.as_ref().and_then(|cache| cache.keep_for).filter(|_| !is_post);
        let age = Duration::from_secs(cache_control::age_s(headers));
        let mut fresh_for = match (lifetime(&directives, headers, now), keep_for) {
            (Some(lifetime), _) => lifetime.saturating_sub(age),
            (None, Some(keep_for)) if matches!(status.as_u16(), 200 | 203 | 204 | 301 | 308) => keep_for,
            (None, _) => return Err(NotStored::NoLifetime),
        };
        if status.is_server_error() {
            fresh_for = fresh_for.min(SERVER_ERROR_LIFETIME_MAX);
        }
        if fresh_for.is_zero() && (is_post || !has_validator(headers)) {
            return Err(NotStored::Expired);
        }

        // Express sends `public, max-age=0` with every file, even after the application's own login check.
        let visibility = if directives.has("private") {
            Visibility::Private
        } else if directives.allows_sharing() && !fresh_for.is_zero() {
            Visibility::Public
        } else {
            Visibility::Unspecified
        };
        Ok(Self { visibility, fresh_for, vary })
    }
}

fn check_storable(
    rule: &RouteRule,
    status: StatusCode,
    headers: &HeaderMap,
    directives: &Directives<'_>,
) -> Result<(), NotStored> {
    let has_storable_status = match status.as_u16() {
        206 | 304 => false,
        200..400 | 404 | 410 => true,
        // The last good response takes precedence.
        500..600 => rule.route.stale_if_error.is_none(),
        // Any other 4xx describes the request or its caller, and not the resource.
        _ => false,
    };

    if !has_storable_status {
        Err(NotStored::Status)
    } else if directives.forbids_storing() || headers.contains_key(CACHE_GROUP_INVALIDATION) {
        Err(NotStored::NoStore)
    } else if sets_cookie(rule, headers) {
        Err(NotStored::SetCookie)
    } else if streaming::has_stream_type(headers) {
        Err(NotStored::Stream)
    } else if provenance::groups(headers, &CACHE_GROUPS).len() > GROUPS_MAX {
        Err(NotStored::TooManyGroups)
    } else {
        Ok(())
    }
}

/// Whether the upstream sets a cookie. A sticky cookie is the gateway's own.
pub(super) fn sets_cookie(rule: &RouteRule, headers: &HeaderMap) -> bool {
    headers
        .get_all(header::SET_COOKIE)
        .iter()
        .any(|cookie| !sticky_cookie::is_sticky(&rule.upstreams, cookie))
}

/// The names in `Vary`, and those that the response depends on although the upstream has not listed them.
fn vary(rule: &RouteRule, headers: &HeaderMap) -> Option<Vec<HeaderName>> {
    let mut names = cache_control::vary(headers)?;
    names.extend(added_vary(rule)?);
    if headers.contains_key(header::CONTENT_ENCODING) {
        names.push(header::ACCEPT_ENCODING);
    }
    if headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).is_some_and(|origin| origin != "*") {
        names.push(header::ORIGIN);
    }

    names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
    names.dedup();
    Some(names)
}

/// The names that the route adds to `Vary` on the upstream's behalf. `None`: a response may depend on any header.
pub(super) fn added_vary(rule: &RouteRule) -> Option<Vec<HeaderName>> {
    rule.route.added_vary()?.iter().map(|name| name.parse().ok()).collect()
}

/// Whether the upstream allows its response to be reused for some time.
pub(super) fn states_lifetime(headers: &HeaderMap, now: SystemTime) -> bool {
    let Some(directives) = Directives::parse(headers) else { return false };
    !directives.forbids_storing() && lifetime(&directives, headers, now).is_some_and(|it| !it.is_zero())
}

/// The lifetime that the response states. An invalid one counts as zero.
fn lifetime(directives: &Directives<'_>, headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    if directives.has("no-cache") {
        return Some(Duration::ZERO);
    }
    if let Some(seconds) = directives.lifetime_s() {
        return Some(Duration::from_secs(seconds));
    }

    if headers.contains_key(header::EXPIRES) {
        let sent = date(headers, header::DATE).unwrap_or(now);
        let lifetime = date(headers, header::EXPIRES).and_then(|expires| expires.duration_since(sent).ok());
        return Some(lifetime.unwrap_or_default());
    }
    headers.get(header::PRAGMA).is_some_and(|pragma| pragma == "no-cache").then_some(Duration::ZERO)
}

/// `None` if the header is missing, repeated or invalid.
fn date(headers: &HeaderMap, name: HeaderName) -> Option<SystemTime> {
    let mut values = headers.get_all(name).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };
    httpdate::parse_http_date(value.to_str().ok()?).ok()
}

pub(super) fn has_validator(response: &HeaderMap) -> bool {
    response.contains_key(header::ETAG) || response.contains_key(header::LAST_MODIFIED)
}

/// Replaces the client's conditions with those that revalidate `stored`, or with none.
pub(super) fn set_conditions(request: &mut HeaderMap, stored: Option<&HeaderMap>) {
    for (condition, validator) in
        [(header::IF_NONE_MATCH, header::ETAG), (header::IF_MODIFIED_SINCE, header::LAST_MODIFIED)]
    {
        match stored.and_then(|stored| stored.get(validator)) {
            Some(value) => request.insert(condition, value.clone()),
            None => request.remove(condition),
        };
    }
}

/// The headers of `stored` after a 304 has confirmed it. Those that describe the stored bytes stay.
pub(super) fn updated(stored: &HeaderMap, mut not_modified: HeaderMap) -> HeaderMap {
    for name in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::CONTENT_RANGE, header::ETAG] {
        not_modified.remove(name);
    }

    let mut headers = stored.clone();
    headers.remove(header::AGE);
    headers.remove(header::DATE);
    headers.extend(not_modified);
    headers
}

/// Whether the client of a GET or HEAD already has this response (RFC 9110 section 13.2.2).
pub(super) fn is_not_modified(request: &HeaderMap, response: &HeaderMap) -> bool {
    fn opaque(tag: &str) -> &str {
        tag.trim_prefix("W/")
    }

    if request.contains_key(header::IF_NONE_MATCH) {
        let current = response.get(header::ETAG).map(HeaderValue::to_str).and_then(Result::ok).map(opaque);
        let mut known = request.get_all(header::IF_NONE_MATCH).iter().flat_map(header_values::items);
        return known.any(|tag| tag == "*" || Some(opaque(tag)) == current);
    }

    let Some(since) = date(request, header::IF_MODIFIED_SINCE) else { return false };
    date(response, header::LAST_MODIFIED).is_some_and(|modified| modified <= since)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value"))).collect()
    }

    /// The seconds for which a response is fresh, on a route with `keep_for: 30s`.
    fn fresh_for(status: u16, lines: &str) -> Result<u64, NotStored> {
        let mut route = router::testing::route("v1", "/v1", "echo");
        let keep_for = Some(Duration::from_secs(30));
        route.cache = Some(Box::new(config::cache::Cache { key: Vec::new(), keep_for }));
        let rule = RouteRule::closed(route, state::ids::Revision(1));
        let status = StatusCode::from_u16(status).expect("a status");
        Freshness::of(&rule, &Method::GET, status, &headers(lines), SystemTime::UNIX_EPOCH)
            .map(|it| it.fresh_for.as_secs())
    }

    #[test]
    fn the_lifetime_of_the_upstream_takes_precedence_over_keep_for() {
        for (lines, expected) in [
            ("", Ok(30)),
            ("cache-control: max-age=60|age: 15", Ok(45)),
            ("cache-control: max-age=60, s-maxage=5", Ok(5)),
            ("expires: Thu, 01 Jan 1970 00:02:00 GMT|date: Thu, 01 Jan 1970 00:00:20 GMT", Ok(100)),
            ("expires: 0", Err(NotStored::Expired)),
            ("pragma: no-cache", Err(NotStored::Expired)),
            ("cache-control: max-age=60|age: 99999999999999999999", Err(NotStored::Expired)),
            ("cache-control: no-cache, max-age=60|etag: \"1\"", Ok(0)),
            ("cache-control: max-age=60, no-store", Err(NotStored::NoStore)),
            ("set-cookie: a=1", Err(NotStored::SetCookie)),
            ("vary: *", Err(NotStored::Vary)),
            ("content-type: text/event-stream", Err(NotStored::Stream)),
        ] {
            assert_eq!(fresh_for(200, lines), expected, "{lines}");
        }
    }

    #[test]
    fn an_error_is_stored_only_if_it_describes_the_resource_and_states_a_lifetime() {
        let stated =
            [404, 503, 400, 401, 403, 429].map(|status| fresh_for(status, "cache-control: max-age=60"));

        assert_eq!(stated[..2], [Ok(60), Ok(10)]);
        assert_eq!(stated[2..], [Err(NotStored::Status); 4]);
        assert_eq!([302, 404, 500].map(|status| fresh_for(status, "")), [Err(NotStored::NoLifetime); 3]);
    }

    #[test]
    fn a_response_has_at_most_32_groups() {
        let with_groups = |count| {
            let groups: Vec<String> = (0..count).map(|number| format!("\"g{number}\"")).collect();
            fresh_for(200, &format!("cache-groups: {}", groups.join(", ")))
        };
        assert_eq!([32, 33].map(with_groups), [Ok(30), Err(NotStored::TooManyGroups)]);
    }

    #[test]
    fn an_entity_tag_takes_precedence_over_a_date() {
        let response = headers("etag: \"7\"|last-modified: Thu, 01 Jan 1970 00:00:20 GMT");
        for (request, expected) in [
            ("if-none-match: \"6\", W/\"7\"", true),
            ("if-none-match: \"6\"|if-modified-since: Thu, 01 Jan 1970 00:00:20 GMT", false),
            ("if-modified-since: Thu, 01 Jan 1970 00:00:20 GMT", true),
            ("if-modified-since: Thu, 01 Jan 1970 00:00:19 GMT", false),
            ("", false),
        ] {
            assert_eq!(is_not_modified(&headers(request), &response), expected, "{request}");
        }
    }
}
