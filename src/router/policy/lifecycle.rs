//! Deprecation and sunset of API versions: the response headers, and the sunset check. Pure; the time is an
//! argument.
//!
//! `Deprecation` is from RFC 9745 and `Sunset` from RFC 8594, with the relations of `Link` for their
//! documentation. `successor-version` is from RFC 5829.

use std::time::{Duration, SystemTime};

use config::ids::VersionName;
use config::lifecycle::Lifecycle;
use config::units::UnixS;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use world::UnixMs;

use crate::error::RouteError;

const DEPRECATION: HeaderName = HeaderName::from_static("deprecation");
const SUNSET: HeaderName = HeaderName::from_static("sunset");

/// A route's compiled `lifecycle`.
#[derive(Debug)]
pub struct LifecycleRule {
    /// Its name in metrics.
    pub version: VersionName,
    sunset: Option<UnixMs>,
    /// Headers that replace others of the same name.
    set: Box<[(HeaderName, HeaderValue)]>,
    link: Option<HeaderValue>,
}

impl LifecycleRule {
    /// # Errors
    /// If a link is not a valid header value.
    pub fn compile(lifecycle: &Lifecycle) -> Result<Self, RouteError> {
        let Lifecycle { version, deprecated, sunset, info, successor } = lifecycle;
        let value = |text: String| {
            HeaderValue::from_bytes(text.as_bytes()).map_err(|_| RouteError::invalid("header value", &text))
        };
        let link_to = |address: &str, relation: &str| format!("<{address}>; rel=\"{relation}\"");

        let mut set = Vec::new();
        let mut links = Vec::new();
        if let Some(deprecated) = deprecated {
            set.push((DEPRECATION, value(format!("@{}", u64::from(*deprecated)))?));
            links.extend(info.as_ref().map(|info| link_to(info, "deprecation")));
        }
        if let Some(sunset) = sunset {
            set.push((SUNSET, value(date(*sunset))?));
            links.extend(info.as_ref().map(|info| link_to(info, "sunset")));
        }
        links.extend(successor.as_ref().map(|successor| link_to(successor, "successor-version")));

        let link = if links.is_empty() { None } else { Some(value(links.join(", "))?) };
        let sunset = sunset.map(|sunset| UnixMs(u64::from(sunset) * 1000));
        Ok(Self { version: version.clone(), sunset, set: set.into(), link })
    }

    /// Whether the sunset date has passed.
    pub fn is_past_sunset(&self, now: UnixMs) -> bool {
        self.sunset.is_some_and(|sunset| now >= sunset)
    }

    /// Adds the headers to a response. An upstream's links stay; its other headers of the same name are
    /// replaced.
    pub fn mark(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        if let Some(link) = &self.link {
            headers.append(header::LINK, link.clone());
        }
    }
}

/// Formats an HTTP date.
fn date(instant: UnixS) -> String {
    httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_secs(instant.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lifecycle(deprecated: Option<&str>, sunset: Option<&str>) -> Lifecycle {
        let instant = |text: Option<&str>| text.map(|text| UnixS::parse(text).expect("an instant"));
        Lifecycle {
            version: VersionName::parse("v1").expect("a name"),
            deprecated: instant(deprecated),
            sunset: instant(sunset),
            info: Some("https://docs.example/v1".into()),
            successor: Some("https://api.example/v2".into()),
        }
    }

    fn marked(lifecycle: &Lifecycle) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("sunset", HeaderValue::from_static("an upstream's"));
        headers.insert("link", HeaderValue::from_static("</a>; rel=next"));
        LifecycleRule::compile(lifecycle).expect("valid").mark(&mut headers);
        headers
    }

    #[test]
    fn responses_announce_deprecation_sunset_and_successor() {
        let headers = marked(&lifecycle(Some("2026-01-01"), Some("2026-12-31T12:00:00Z")));
        assert_eq!(headers["deprecation"], "@1767225600");
        assert_eq!(headers["sunset"], "Thu, 31 Dec 2026 12:00:00 GMT");
        let links: Vec<_> = headers.get_all("link").iter().collect();
        let ours = "<https://docs.example/v1>; rel=\"deprecation\", <https://docs.example/v1>; \
                    rel=\"sunset\", <https://api.example/v2>; rel=\"successor-version\"";
        assert_eq!(links, ["</a>; rel=next", ours]);
        // and without dates, their headers are not set
        let headers = marked(&lifecycle(None, None));
        assert_eq!(
            (headers.get("deprecation"), &headers["sunset"]),
            (None, &HeaderValue::from_static("an upstream's"))
        );
        assert!(
            headers
                .get_all("link")
                .iter()
                .any(|it| it == "<https://api.example/v2>; rel=\"successor-version\"")
        );
    }

    #[test]
    fn a_version_is_retired_exactly_at_its_sunset() {
        let rule = |sunset| LifecycleRule::compile(&lifecycle(Some("2026-01-01"), sunset)).expect("valid");
        let ends = UnixMs(1_798_675_200_000);
        let with = rule(Some("2026-12-31"));
        assert!(
            !with.is_past_sunset(UnixMs(ends.0 - 1))
                && with.is_past_sunset(ends)
                && with.is_past_sunset(UnixMs(u64::MAX))
        );
        assert!(!rule(None).is_past_sunset(UnixMs(u64::MAX)));
    }
}
