//! The requests that a route's `cache` passes to the upstream without a lookup. Pure.

use config::route::Route;
use http::Method;
use http::header::{self, HeaderMap, HeaderName};

use super::{grpc, head, header_values};

/// The largest body of a POST or QUERY whose response is cached.
pub const REQUEST_BODY_BYTES_MAX: u64 = 64 << 10;

/// Only the upstream can evaluate these.
const PRECONDITIONS: [HeaderName; 2] = [header::IF_MATCH, header::IF_UNMODIFIED_SINCE];

/// Why a request is not looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    Method,
    Head,
    Body,
    Range,
    Precondition,
    Stream,
    NoViewLease,
}

impl Bypass {
    /// `None` if the request's head allows a lookup.
    pub fn of(route: &Route, method: &Method, headers: &HeaderMap) -> Option<Self> {
        if !matches!(*method, Method::GET | Method::HEAD) && !may_be_query(route, method) {
            return Some(Self::Method);
        }
        if headers.contains_key(header::RANGE) {
            return Some(Self::Range);
        }
        if PRECONDITIONS.iter().any(|name| headers.contains_key(name)) {
            return Some(Self::Precondition);
        }

        let mut accepted = headers.get_all(header::ACCEPT).iter().flat_map(header_values::items);
        let is_stream = accepted.any(|media_type| media_type.starts_with("text/event-stream"))
            || grpc::content_type(headers).is_some()
            || (route.allows_upgrades() && headers.contains_key(header::UPGRADE));
        if is_stream { Some(Self::Stream) } else { None }
    }

    /// The `detail` of `Cache-Status`.
    pub fn detail(self) -> &'static str {
        match self {
            Self::Method => "method",
            Self::Head => "head",
            Self::Body => "request-body",
            Self::Range => "range",
            Self::Precondition => "precondition",
            Self::Stream => "stream",
            Self::NoViewLease => "no-view-lease",
        }
    }

    pub fn reason(self) -> &'static str {
        match self {
            Self::Method => "only GET and HEAD are cached, and POST and QUERY with `idempotent: true`",
            Self::Head => "a HEAD request gets only a response that a GET has stored",
            Self::Body => "the request's body is unexpected, too large or of unknown length",
            Self::Range => "the request has `Range`",
            Self::Precondition => "the request has `If-Match` or `If-Unmodified-Since`",
            Self::Stream => "the request is an upgrade, a gRPC call or an event stream",
            Self::NoViewLease => "the node may have missed a purge",
        }
    }
}

/// Whether a request with this method may change what the upstream serves.
pub fn is_write(method: &Method) -> bool {
    !head::is_safe(method) && !matches!(method.as_str(), "QUERY" | "TRACE")
}

/// Whether the request may be one that only reads, and says in its body what it reads. `idempotent` does not
/// rule out that a POST writes.
pub fn may_be_query(route: &Route, method: &Method) -> bool {
    route.idempotent && matches!(method.as_str(), "POST" | "QUERY")
}
