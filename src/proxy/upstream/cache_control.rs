//! What a response's `Cache-Control`, `Vary` and `Age` allow the response cache and the cache of approvals
//! to do (RFC 9111 and RFC 5861). Pure.

use std::num::IntErrorKind;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName};
use message::header_values::{self, INVALID_ITEM};

/// Directives that forbid a stale response, unless `stale-if-error` allows it.
const REVALIDATING: [&str; 4] = ["no-cache", "must-revalidate", "proxy-revalidate", "s-maxage"];

/// Whom the upstream intends a response for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Public,
    Unspecified,
    Private,
}

/// The conditions under which a response may be served stale.
pub(super) struct StalePolicy {
    pub visibility: Visibility,
    /// How long from now. [`Duration::MAX`] if the response sets no limit.
    pub usable_for: Duration,
    pub vary: Vec<HeaderName>,
}

impl StalePolicy {
    /// `None`: the response must not be served stale.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let directives = Directives::parse(headers)?;
        if directives.forbids_storing() {
            return None;
        }

        let fresh_s = directives.lifetime_s();
        let stale_s = directives.seconds("stale-if-error");
        let usable_for = match stale_s {
            Some(0) => return None,
            Some(stale_s) => {
                let age_max_s = fresh_s.unwrap_or(0).saturating_add(stale_s);
                Duration::from_secs(age_max_s.checked_sub(age_s(headers))?)
            }
            None if REVALIDATING.into_iter().any(|name| directives.has(name)) => return None,
            None => Duration::MAX,
        };

        let vary = vary(headers)?;
        // Express sends `public, max-age=0` with every file, even after the application's own login check.
        let is_reusable = fresh_s != Some(0) || stale_s.is_some();
        let suits_every_client =
            !headers.contains_key(header::CONTENT_ENCODING) || vary.contains(&header::ACCEPT_ENCODING);
        let visibility = if directives.has("private") {
            Visibility::Private
        } else if directives.has("public") && is_reusable && suits_every_client {
            Visibility::Public
        } else {
            Visibility::Unspecified
        };
        Some(Self { visibility, usable_for, vary })
    }
}

/// The names in the `Vary` of an auth service's approval. `None`: it must not be cached.
///
/// Only `no-store` overrides `cache_for`, because frameworks add `no-cache` or `max-age=0` to every response.
pub(super) fn approval_vary(headers: &HeaderMap) -> Option<Vec<HeaderName>> {
    if Directives::parse(headers)?.has("no-store") {
        return None;
    }
    vary(headers)
}

/// The response's first `Age`, or 0 if that is invalid.
pub(super) fn age_s(headers: &HeaderMap) -> u64 {
    headers.get(header::AGE).and_then(|age| header_values::items(age).next()).map_or(0, seconds)
}

/// A number of seconds, which saturates. An invalid one counts as 0.
fn seconds(text: &str) -> u64 {
    match text.parse::<u64>() {
        Ok(seconds) => seconds,
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => u64::MAX,
        Err(_) => 0,
    }
}

/// The names in `Vary`. `None`: one is `*` or invalid.
pub(super) fn vary(headers: &HeaderMap) -> Option<Vec<HeaderName>> {
    let names = headers.get_all(header::VARY).iter().flat_map(header_values::items);
    names
        .filter(|name| !name.is_empty())
        .map(|name| if name == "*" { None } else { name.parse::<HeaderName>().ok() })
        .collect()
}

/// The name and the argument, which may be empty, of each directive in `Cache-Control`.
pub(crate) struct Directives<'h>(Vec<(&'h str, &'h str)>);

impl<'h> Directives<'h> {
    /// `None`: a directive is not ASCII, or has a quoted list, whose items would pass for directives.
    pub fn parse(headers: &'h HeaderMap) -> Option<Self> {
        Self::parse_from(headers, &header::CACHE_CONTROL)
    }

    /// The same for another header with this syntax, such as `CDN-Cache-Control`.
    pub fn parse_from(headers: &'h HeaderMap, name: &HeaderName) -> Option<Self> {
        let mut directives = Vec::new();
        for item in headers.get_all(name).iter().flat_map(header_values::items) {
            if item == INVALID_ITEM || item.matches('"').count() == 1 {
                return None;
            }
            let (name, argument) = item.split_once('=').unwrap_or((item, ""));
            directives.push((name.trim(), argument.trim().trim_matches('"')));
        }
        Some(Self(directives))
    }

    fn arguments(&self, name: &'static str) -> impl Iterator<Item = &'h str> {
        self.0
            .iter()
            .filter(move |(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, argument)| *argument)
    }

    pub fn has(&self, name: &'static str) -> bool {
        self.arguments(name).next().is_some()
    }

    pub fn has_argument(&self, name: &'static str) -> bool {
        self.arguments(name).any(|argument| !argument.is_empty())
    }

    /// Whether a shared cache may reuse the response to an authenticated request (RFC 9111 section 3.5).
    pub fn allows_sharing(&self) -> bool {
        self.has("public") || self.has("s-maxage")
    }

    /// `no-cache="x-user"` forbids the reuse of that header.
    pub fn forbids_storing(&self) -> bool {
        self.has("no-store") || self.has_argument("no-cache")
    }

    /// The freshness lifetime for a shared cache.
    pub fn lifetime_s(&self) -> Option<u64> {
        self.seconds("s-maxage").or(self.seconds("max-age"))
    }

    /// The lowest value of the directive. An invalid value counts as 0.
    fn seconds(&self, name: &'static str) -> Option<u64> {
        self.arguments(name).map(seconds).min()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn policy(headers: &[(&'static str, &str)]) -> Option<StalePolicy> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a valid value"));
        }
        StalePolicy::of(&map)
    }

    #[test]
    fn cache_control_decides_who_may_get_a_response() {
        for (value, expected) in [
            ("max-age=60, Public", Some(Visibility::Public)),
            ("public, s-maxage=0, stale-if-error=60", Some(Visibility::Public)),
            ("public, max-age=0", Some(Visibility::Unspecified)),
            ("max-age=60", Some(Visibility::Unspecified)),
            ("no-cache, stale-if-error=60", Some(Visibility::Unspecified)),
            ("public, Private", Some(Visibility::Private)),
            ("public, private=\"x-a\"", Some(Visibility::Private)),
            ("private, must-revalidate", None),
            ("no-store, stale-if-error=60", None),
            ("no-cache=\"x-a\", stale-if-error=60", None),
            ("max-age=60, stale-if-error=0", None),
            ("other=\"a, public, b\"", None),
            ("public, private=é", None),
        ] {
            assert_eq!(policy(&[("cache-control", value)]).map(|it| it.visibility), expected, "{value}");
        }
    }

    #[test]
    fn stale_if_error_counts_from_the_end_of_freshness() {
        for (age, expected) in [("0", Some(90)), ("40", Some(50)), ("91", None)] {
            let found = policy(&[("cache-control", "max-age=30, stale-if-error=60"), ("age", age)]);
            assert_eq!(found.map(|it| it.usable_for.as_secs()), expected);
        }
    }

    #[test]
    fn a_response_with_an_unusable_vary_is_not_stored() {
        for value in ["accept, *", "é"] {
            assert!(policy(&[("vary", value)]).is_none(), "{value}");
        }
    }

    #[test]
    fn a_compressed_response_is_shared_only_if_it_varies_by_encoding() {
        for (vary, expected) in [("Accept-Encoding", Visibility::Public), ("", Visibility::Unspecified)] {
            let found = policy(&[("cache-control", "public"), ("content-encoding", "br"), ("vary", vary)]);
            assert_eq!(found.map(|it| it.visibility), Some(expected));
        }
    }
}
