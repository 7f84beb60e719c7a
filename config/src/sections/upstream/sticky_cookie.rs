//! `sticky_cookie`: session affinity by a cookie that the gateway sets.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::headers::{parse_cookie_domain, parse_cookie_path};
use crate::http::parse_cookie_name;
use crate::kind::{Boolean, DurationIn, Kind, Words, text};

section! {
    /// A cookie that keeps a client with the endpoint of its first request. It is always `HttpOnly`.
    stored pub struct StickyCookie {
        /// The cookie's name.
        name: String = text(parse_cookie_name).required(),
        /// Its `Path`.
        path: String = text(parse_cookie_path).or("/"),
        /// Its `Domain`.
        domain: Option<String> = text(parse_cookie_domain).optional("only the request's host"),
        /// Its `Max-Age`.
        max_age: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=StickyCookie::AGE_MAX).optional("until the browser closes"),
        /// Its `SameSite`.
        same_site: Option<SameSite> =
            Words(&[("strict", SameSite::Strict), ("lax", SameSite::Lax), ("none", SameSite::None)])
                .optional("the browser's default"),
        /// Whether it is `Secure` even in a response to plain HTTP. Over HTTPS, it always is.
        secure: bool = Boolean.or("false"),
    }
}

impl StickyCookie {
    /// Browsers keep no cookie for longer.
    pub const AGE_MAX: Duration = Duration::from_hours(400 * 24);
}

/// Which cross-site requests carry a cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SameSite {
    Strict,
    Lax,
    None,
}
