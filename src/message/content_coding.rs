//! Decides whether a response is compressed, and adjusts its headers (RFC 9110 sections 8.4, 8.8.3 and
//! 12.5.3). Pure.

use config::response::{Coding, Compression};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::header_values;

const DEFAULT_TYPES: [&str; 9] = [
    "text/*",
    "application/json",
    "application/*+json",
    "application/x-ndjson",
    "application/xml",
    "application/*+xml",
    "application/javascript",
    "application/wasm",
    "image/svg+xml",
];

/// Headers that describe the exact bytes of the body.
const DIGESTS: [&str; 4] = ["content-digest", "repr-digest", "digest", "content-md5"];

/// The coding that a request prefers among those of its route.
#[derive(Debug)]
pub struct AcceptedCoding {
    pub coding: Coding,
    /// The weak entity tags of `If-None-Match`.
    weak_tags: Vec<String>,
}

impl AcceptedCoding {
    /// `None`: the request accepts none of them, prefers no coding, or forbids transformations.
    pub fn of(settings: &Compression, request: &HeaderMap) -> Option<Box<Self>> {
        let weight_of = |names: &[&str]| accepted_weight(request, names);

        // The highest weight wins. Among equal weights, the route's order decides.
        let offered = if settings.codings.is_empty() { &[Coding::Gzip][..] } else { &settings.codings };
        let weighted = offered.iter().filter_map(|&coding| {
            let weight = match coding {
                // Scripts that send `*` can rarely decode anything else.
                Coding::Gzip => weight_of(&["gzip", "x-gzip"]).or_else(|| weight_of(&["*"])),
                Coding::Brotli | Coding::Zstd => weight_of(&[coding.as_str()]),
            };
            Some((coding, weight?))
        });
        let (coding, weight) = weighted.reduce(|best, next| if next.1 > best.1 { next } else { best })?;

        let is_accepted = weight > 0.0 && weight >= weight_of(&["identity"]).unwrap_or(0.0);
        if !is_accepted || has_item(request, header::CACHE_CONTROL, "no-transform") {
            return None;
        }

        let weak_tags = items(request, header::IF_NONE_MATCH).filter_map(|tag| tag.strip_prefix("W/"));
        Some(Box::new(Self { coding, weak_tags: weak_tags.map(str::to_owned).collect() }))
    }

    /// Whether the client has stored a compressed response, given the headers of the 304 that confirms it.
    fn has_compressed_copy(&self, not_modified: &HeaderMap) -> bool {
        strong_etag(not_modified).is_some_and(|tag| self.weak_tags.iter().any(|weak| tag == weak))
    }
}

/// The weight of the first item of `Accept-Encoding` that has one of these names, such as 0.5 for
/// `gzip;q=0.5`. An invalid weight counts as 0.
fn accepted_weight(request: &HeaderMap, names: &[&str]) -> Option<f32> {
    for item in items(request, header::ACCEPT_ENCODING) {
        let (coding, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
        if names.iter().any(|name| name.eq_ignore_ascii_case(coding.trim())) {
            return Some(weight(parameter).unwrap_or(0.0));
        }
    }
    None
}

fn weight(parameter: &str) -> Option<f32> {
    let (name, value) = parameter.split_once('=')?;
    if !name.trim().eq_ignore_ascii_case("q") {
        return None;
    }
    value.trim().parse().ok()
}

/// Whether the response may be compressed for this request. Adds `Vary` if the answer depends on the request,
/// and gives a 304 the `ETag` of the response that it confirms.
pub fn negotiate(
    settings: &Compression,
    request: Option<&AcceptedCoding>,
    status: StatusCode,
    headers: &mut HeaderMap,
) -> bool {
    if status == StatusCode::NOT_MODIFIED {
        // A 304 has no `Content-Type` that would show whether its resource is compressed.
        add_vary(headers);
        if request.is_some_and(|request| request.has_compressed_copy(headers)) {
            weaken_etag(headers);
        }
        return false;
    }

    let has_no_body = status.is_informational() || matches!(status.as_u16(), 204 | 205);
    if has_no_body || !is_compressible(settings, headers) {
        return false;
    }

    // Ranges refer to the uncompressed body.
    if status == StatusCode::PARTIAL_CONTENT || headers.contains_key(header::CONTENT_RANGE) {
        add_vary(headers);
        return false;
    }

    let length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    if length.is_some_and(|length: u64| length < settings.bytes_min) {
        return false;
    }

    add_vary(headers);
    request.is_some()
}

/// Whether a message has a content coding, so that the gateway cannot inspect its body.
pub fn is_encoded(headers: &HeaderMap) -> bool {
    let codings = headers.get_all(header::CONTENT_ENCODING);
    codings.iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
}

/// Turns the headers of a response into those of its compressed form.
pub fn mark_compressed(coding: Coding, headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding.as_str()));
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::ACCEPT_RANGES);
    weaken_etag(headers);
}

fn is_compressible(settings: &Compression, headers: &HeaderMap) -> bool {
    let is_exempt = headers.get_all(header::CONTENT_ENCODING).iter().any(|coding| coding != "identity")
        || has_item(headers, header::CACHE_CONTROL, "no-transform")
        || DIGESTS.into_iter().any(|name| headers.contains_key(name))
        || (settings.keep_strong_etag && strong_etag(headers).is_some());
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    !is_exempt && content_type.is_some_and(|content_type| is_selected(settings, content_type))
}

fn is_selected(settings: &Compression, content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    // An event stream would hold a compressor for hours, and gRPC compresses each message itself.
    if media_type == "text/event-stream" || media_type.starts_with("application/grpc") {
        return false;
    }

    let matches = |range: &str| match range.split_once('*') {
        Some((prefix, suffix)) => {
            range == "*/*" || (media_type.starts_with(prefix) && media_type.ends_with(suffix))
        }
        None => range == media_type,
    };
    match settings.content_types.as_slice() {
        [] => DEFAULT_TYPES.into_iter().any(matches),
        ranges => ranges.iter().map(String::as_str).any(matches),
    }
}

fn add_vary(headers: &mut HeaderMap) {
    if !has_item(headers, header::VARY, "accept-encoding") && !has_item(headers, header::VARY, "*") {
        headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
    }
}

fn strong_etag(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(header::ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"))
}

/// A strong tag promises identical bytes.
fn weaken_etag(headers: &mut HeaderMap) {
    let Some(strong) = strong_etag(headers) else { return };
    let weak = [&b"W/"[..], strong.as_bytes()].concat();
    if let Ok(weak) = HeaderValue::try_from(weak) {
        headers.insert(header::ETAG, weak);
    }
}

/// The items of a comma-separated header.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers.get_all(name).into_iter().flat_map(header_values::items)
}

fn has_item(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    items(headers, name).any(|item| item.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");
    const GZIP: (&str, &str) = ("accept-encoding", "gzip");

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn settings(json: &str) -> Compression {
        serde_json::from_str(json).expect("valid settings")
    }

    /// Whether a response is compressed for a client that accepts gzip, and whether it gets `Vary`.
    fn outcome(json: &str, status: u16, response: &[(&'static str, &'static str)]) -> (bool, bool) {
        let request = AcceptedCoding::of(&settings("{}"), &headers(&[GZIP]));
        let status = StatusCode::from_u16(status).expect("a status");
        let mut response = headers(response);
        let is_compressed = negotiate(&settings(json), request.as_deref(), status, &mut response);
        (is_compressed, response.contains_key(header::VARY))
    }

    #[test]
    fn accept_encoding_is_read_with_its_weights() {
        for (value, expected) in [
            ("gzip, deflate, br", true),
            ("br;q=1.0, GZIP ; Q=0.5", true),
            ("x-gzip", true),
            ("*", true),
            ("gzip, identity", true),
            ("", false),
            ("br", false),
            ("gzip;q=0", false),
            ("*, gzip;q=0.000", false),
            ("gzip;q=0.5, identity", false),
            ("gzip;q=much", false),
        ] {
            assert_eq!(
                AcceptedCoding::of(&settings("{}"), &headers(&[("accept-encoding", value)])).is_some(),
                expected,
                "{value}"
            );
        }

        assert!(AcceptedCoding::of(&settings("{}"), &HeaderMap::new()).is_none());
        assert!(
            AcceptedCoding::of(
                &settings("{}"),
                &headers(&[GZIP, ("cache-control", "no-cache, no-transform")])
            )
            .is_none()
        );
    }

    #[test]
    fn the_clients_weights_choose_the_coding_and_the_routes_order_breaks_a_tie() {
        let all = settings(r#"{"codings": ["zstd", "br", "gzip"]}"#);
        for (value, expected) in [
            ("gzip, deflate, br, zstd", Coding::Zstd),
            ("gzip, br", Coding::Brotli),
            ("zstd;q=0, br;q=0.5, gzip", Coding::Gzip),
            ("*", Coding::Gzip),
        ] {
            let accepted = AcceptedCoding::of(&all, &headers(&[("accept-encoding", value)]));
            assert_eq!(accepted.map(|it| it.coding), Some(expected), "{value}");
        }
    }

    #[test]
    fn responses_that_must_keep_their_bytes_are_not_compressed() {
        assert_eq!(outcome("{}", 200, &[JSON, ("content-length", "1024")]), (true, true));
        assert_eq!(outcome("{}", 404, &[JSON, ("etag", "\"a\"")]), (true, true));
        for header in [
            ("content-length", "1023"),
            ("content-encoding", "br"),
            ("cache-control", "public, No-Transform"),
            ("content-digest", "sha-256=:AA==:"),
        ] {
            assert_eq!(outcome("{}", 200, &[JSON, header]), (false, false), "{header:?}");
        }
        assert_eq!(outcome("{}", 206, &[JSON, ("content-range", "bytes 0-9/5000")]), (false, true));
        assert_eq!(outcome("{}", 204, &[JSON]), (false, false));
        let keeping = r#"{"keep_strong_etag": true}"#;
        assert_eq!(outcome(keeping, 200, &[JSON, ("etag", "\"a\"")]), (false, false));
        assert_eq!(outcome(keeping, 200, &[JSON, ("etag", "W/\"a\"")]), (true, true));
    }

    #[test]
    fn content_types_select_responses_but_never_event_streams_or_grpc() {
        let any = r#"{"content_types": ["*/*"]}"#;
        for (json, content_type, expected) in [
            ("{}", "Text/HTML;charset=utf-8", true),
            ("{}", "application/vnd.api+json", true),
            ("{}", "image/png", false),
            (r#"{"content_types": ["text/csv"]}"#, "text/html", false),
            (any, "image/png", true),
            (any, "text/event-stream; charset=utf-8", false),
            (any, "application/grpc+json", false),
            (any, "application/grpc-web-text", false),
        ] {
            assert_eq!(is_selected(&settings(json), content_type), expected, "{content_type}");
        }
    }

    #[test]
    fn a_response_varies_once_even_if_the_client_does_not_accept_gzip() {
        for (vary, count) in [("origin", 2), ("origin, Accept-Encoding", 1), ("*", 1)] {
            let mut response = headers(&[JSON, ("vary", vary)]);
            assert!(!negotiate(&settings("{}"), None, StatusCode::OK, &mut response));
            assert_eq!(response.get_all(header::VARY).iter().count(), count, "{vary}");
        }
    }

    #[test]
    fn a_304_repeats_the_tag_that_the_client_has_stored() {
        for stored in ["W/\"a\"", "\"a\""] {
            let request = AcceptedCoding::of(&settings("{}"), &headers(&[GZIP, ("if-none-match", stored)]));
            let mut response = headers(&[("etag", "\"a\"")]);
            assert!(!negotiate(&settings("{}"), request.as_deref(), StatusCode::NOT_MODIFIED, &mut response));
            assert_eq!(response["etag"], stored);
            assert_eq!(response["vary"], "accept-encoding");
        }
    }
}
