//! How responses are presented to clients: compression, rate limit headers and the bodies of the gateway's
//! errors.
//!
//! Each setting exists at the top level and on a route.

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::http::parse_media_type;
use crate::kind::{Boolean, Kind, Number, Size, Words, any_text, list, text, texts};
use crate::reader::nearest;
use crate::section::defaults;

section! {
    /// Response compression, for clients that accept it.
    stored pub struct Compression {
        /// `false` exempts a route from the top-level `compression`.
        enabled: bool = Boolean.or("true"),
        /// The content codings to offer. If a client accepts several equally, the first is used.
        codings: Vec<Coding> =
            texts(Words(&Coding::WORDS), 3).at_least(1, "at least one coding").or_empty("`gzip`"),
        /// The compression level, from 1 (fastest) to 9 (smallest).
        level: u32 = Number(1..=9).or("1"),
        /// Responses with a smaller `Content-Length` are not compressed.
        bytes_min: u64 = Size(1..=1 << 30).or("1KiB"),
        /// The media types to compress, such as `text/csv`, `text/*` or `application/*+json`. Event streams
        /// and gRPC are never compressed.
        content_types: Vec<String> = texts(text(parse_media_range), 64)
            .at_least(1, "at least one media type")
            .or_empty("text, JSON, XML, JavaScript, SVG and WebAssembly"),
        /// Whether a response with a strong `ETag` stays uncompressed, so that clients can use it in
        /// `If-Match`. Otherwise compression makes the `ETag` weak.
        keep_strong_etag: bool = Boolean.or("false"),
    }
}

/// A content coding (RFC 9110 section 8.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Coding {
    Gzip,
    #[serde(rename = "br")]
    Brotli,
    Zstd,
}

impl Coding {
    pub const WORDS: [(&str, Self); 3] = [("gzip", Self::Gzip), ("br", Self::Brotli), ("zstd", Self::Zstd)];

    /// Its name in `Accept-Encoding` and `Content-Encoding`.
    pub fn as_str(self) -> &'static str {
        Self::WORDS[self as usize].0
    }
}

/// `type/subtype`, `type/*`, `type/*+suffix` or `*/*`, in lower case.
fn parse_media_range(text: &str) -> Result<String, Expected> {
    let is_name = |name: &str| {
        (1..=127).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$&-^_.+".contains(&byte))
    };
    let is_range = text.split_once('/').is_some_and(|(kind, subtype)| {
        is_name(kind) && (subtype == "*" || is_name(subtype.trim_prefix("*+")))
    });
    if is_range || text == "*/*" {
        return Ok(text.to_ascii_lowercase());
    }
    Err("a media type without parameters, such as text/csv, text/* or application/*+json".into())
}

section! {
    /// The headers that report the state of a request's quotas.
    #[derive(Copy)]
    stored pub struct RateLimitHeaders {
        /// Whether to send `RateLimit` and `RateLimit-Policy`.
        ratelimit: bool = Boolean.or("true"),
        /// Whether to send `X-RateLimit-Limit`, `X-RateLimit-Remaining` and `X-RateLimit-Reset`, for the
        /// quota with the fewest tokens left.
        x_ratelimit: bool = Boolean.or("false"),
        /// The format of `X-RateLimit-Reset`: seconds from now, or a Unix timestamp.
        reset: ResetFormat =
            Words(&[("seconds", ResetFormat::Seconds), ("timestamp", ResetFormat::Timestamp)]).or("seconds"),
    }
}

impl Default for RateLimitHeaders {
    fn default() -> Self {
        defaults()
    }
}

/// The format of `X-RateLimit-Reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ResetFormat {
    Seconds,
    /// Seconds since the Unix epoch.
    Timestamp,
}

section! {
    /// A custom body for errors that the gateway generates. The status and the other headers stay the same.
    stored pub struct ErrorResponse {
        /// The statuses that it applies to.
        statuses: Vec<u16> = list(Number(400..=599), 32).or_empty("any"),
        /// The problem types that it applies to, such as `over-quota`.
        types: Vec<String> = texts(any_text(), 64).or_empty("any"),
        /// The body. `{{status}}`, `{{type}}`, `{{title}}`, `{{detail}}`, `{{request_id}}` and
        /// `{{retry_after}}` are replaced with the error's values, which are escaped for JSON, HTML and XML.
        body: String = text(parse_template).required(),
        /// The media type of the body.
        content_type: String = text(parse_media_type).required(),
    }
}

impl ErrorResponse {
    /// Maximum length of a list of them.
    pub const LIST_MAX: usize = 32;
}

/// A value of an error that a body can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placeholder {
    Status,
    Type,
    Title,
    Detail,
    RequestId,
    RetryAfter,
}

impl Placeholder {
    const WORDS: [(&str, Self); 6] = [
        ("status", Self::Status),
        ("type", Self::Type),
        ("title", Self::Title),
        ("detail", Self::Detail),
        ("request_id", Self::RequestId),
        ("retry_after", Self::RetryAfter),
    ];
}

/// A part of an error body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplatePart {
    Literal(String),
    Placeholder(Placeholder),
}

/// Splits a body at its placeholders. Braces around anything but a name are literal, as in JSON, CSS and
/// scripts.
///
/// # Errors
/// The first name that is not a placeholder.
pub fn template_parts(body: &str) -> Result<Vec<TemplatePart>, &str> {
    let mut parts = Vec::new();
    let mut literal_from = 0;
    for (open, _) in body.match_indices('{') {
        let Some(inside) = body[open..].strip_prefix("{{") else { continue };
        let inside = inside.trim_start_matches(' ');
        let rest = inside.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '_' || c == '-');
        let name = &inside[..inside.len() - rest.len()];
        let Some(rest) = rest.trim_start_matches(' ').strip_prefix("}}") else { continue };
        if name.is_empty() {
            continue;
        }

        let (_, placeholder) = Placeholder::WORDS.into_iter().find(|(word, _)| *word == name).ok_or(name)?;
        parts.push(TemplatePart::Literal(body[literal_from..open].to_owned()));
        parts.push(TemplatePart::Placeholder(placeholder));
        literal_from = body.len() - rest.len();
    }

    parts.push(TemplatePart::Literal(body[literal_from..].to_owned()));
    Ok(parts)
}

pub(crate) fn parse_template(text: &str) -> Result<String, Expected> {
    if !(1..=64 << 10).contains(&text.len()) {
        return Err("a string of 1 B to 64 KiB".into());
    }
    let Err(unknown) = template_parts(text) else { return Ok(text.to_owned()) };
    let words = Placeholder::WORDS.map(|(word, _)| word);
    let expected = format!("one of the placeholders {} instead of `{unknown:.64}`", words.join(", "));
    Err(Expected { expected, help: nearest(unknown, words) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway;

    #[test]
    fn only_a_name_in_double_braces_is_a_placeholder() {
        let literal = |text: &str| TemplatePart::Literal(text.to_owned());
        let status = TemplatePart::Placeholder(Placeholder::Status);
        assert_eq!(
            template_parts(r#"{"a":{"b":{{ status }}}}"#),
            Ok(vec![literal(r#"{"a":{"b":"#), status.clone(), literal("}}")])
        );
        assert_eq!(template_parts("{{{status}}}"), Ok(vec![literal("{"), status, literal("}")]));
        assert_eq!(template_parts("{{}} {{a: 1}} {{é"), Ok(vec![literal("{{}} {{a: 1}} {{é")]));
        assert_eq!(template_parts("{{title}} {{request-id}}"), Err("request-id"));
    }

    #[test]
    fn media_ranges_have_wildcards_only_in_known_places() {
        for text in ["text/csv", "Text/*", "application/*+json", "*/*"] {
            assert_eq!(parse_media_range(text).ok(), Some(text.to_ascii_lowercase()));
        }
        for text in ["", "json", "*/json", "text/c*", "text/*+", "text/html; charset=utf-8"] {
            assert!(parse_media_range(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_keys_are_valid_at_the_top_level_and_on_a_route() {
        for (key, value) in [
            ("compression", "{}"),
            ("rate_limit_headers", "{}"),
            ("error_responses", "[{body: x, content_type: text/plain}]"),
        ] {
            let route = "name: r, match: {path: /}, access: public, respond: {status: 200}";
            for text in [
                format!("{{upstreams: {{}}, routes: [], {key}: {value}}}"),
                format!("{{upstreams: {{}}, routes: [{{{route}, {key}: {value}}}]}}"),
            ] {
                assert!(gateway::parse(&text).is_ok(), "{text}");
            }
        }
    }
}
