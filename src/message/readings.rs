//! The other readings of a request: what an upstream may take it for, besides what the gateway has matched.
//! Pure.
//!
//! Express serves `/Admin` from its handler for `/admin`, and Rails runs a POST with
//! `X-HTTP-Method-Override: DELETE` as a DELETE. The gateway forwards such requests unchanged, so whatever
//! decides by the path or the method must consider this list. Routes, expressions, contracts and auth services
//! do, and the quota service runs the same routes.
//!
//! | reading | example | source |
//! |---|---|---|
//! | The path is split or decoded differently. | `/admin%2Fusers`, `//x/admin` | [`other_paths`] |
//! | A parameter stays part of its segment. | `/free;x` is not `/free` | [`other_paths`] |
//! | A header, the query or a form overrides the method. | `?_method=DELETE` | [`method_overrides`] |
//! | Letter case or a trailing slash is ignored. | `/Admin/` | a lenient comparison of each path |
//!
//! The last one has too many spellings to list. A route turns it off with `accept`.

mod form;

use std::borrow::Cow;
use std::collections::BTreeSet;

use config::path_normalization::{self, Interpretation, NormalizedPath, after_host};
use http::{HeaderMap, HeaderName, Method};
use percent_encoding::percent_decode_str;

pub use self::form::{FormMethods, FormScanner};
use crate::header_values;
use crate::paths::{after_prefix, parsed_name};

const OVERRIDE_HEADERS: [&str; 3] = ["x-http-method", "x-http-method-override", "x-method-override"];
const OVERRIDE_PARAMETER: &str = "_method";

/// The methods that the query or a form can name. Applications also use `_method` for the name of a procedure.
const PARAMETER_METHODS: [&str; 23] = [
    "CONNECT",
    "COPY",
    "DELETE",
    "GET",
    "HEAD",
    "LINK",
    "LOCK",
    "MERGE",
    "MKCOL",
    "MOVE",
    "OPTIONS",
    "PATCH",
    "POST",
    "PROPFIND",
    "PROPPATCH",
    "PURGE",
    "PUT",
    "QUERY",
    "REPORT",
    "SEARCH",
    "TRACE",
    "UNLINK",
    "UNLOCK",
];

/// Why a request with more than one of [`method_overrides`] is rejected, where each would take a lookup or a
/// call.
pub const SEVERAL_OVERRIDES: &str = "the request overrides its method with several different ones";

/// The paths that an upstream may read instead of `path.normalized`.
///
/// - `stripped_prefix`: what the route removes before it forwards the path. For `/app`, the path
///   `/app//x/admin` becomes `//x/admin`, whose `x` may be read as a host. The result has the prefix again,
///   as in `/app/admin`.
pub fn other_paths<'p>(path: &'p NormalizedPath, stripped_prefix: Option<&str>) -> Cow<'p, [Interpretation]> {
    let mut paths = Cow::Borrowed(path.interpretations.as_slice());
    let Some(prefix) = stripped_prefix else { return paths };

    let mut shortened: Vec<String> = path.readings().filter_map(|it| without_host(prefix, it)).collect();
    // The upstream may also remove the host first, and decode only the rest.
    if let Some(sent) = path.with_double_slash.as_deref().and_then(|sent| without_host(prefix, sent)) {
        match path_normalization::read(&sent) {
            Ok(Some(rest)) => shortened.extend(rest.readings().map(str::to_owned)),
            Ok(None) | Err(_) => shortened.push(sent),
        }
    }

    for path in shortened {
        paths.to_mut().push(Interpretation { path, keeps_parameters: false, is_cut_early: true });
    }
    paths
}

fn without_host(prefix: &str, path: &str) -> Option<String> {
    let forwarded = after_prefix(prefix, path);
    let rest = after_host(forwarded)?;
    Some(format!("{}{rest}", &path[..path.len() - forwarded.len()]))
}

/// The methods other than `method` that a request asks its upstream to run, in upper case.
///
/// Most frameworks honor an override only on a POST, but some do on any method. `in_form` is what a
/// [`FormScanner`] has found in the body.
pub fn method_overrides(
    method: &str,
    headers: &HeaderMap,
    query: Option<&str>,
    in_form: FormMethods,
) -> BTreeSet<String> {
    let mut methods: BTreeSet<String> = in_form.names().map(str::to_owned).collect();

    for name in headers.keys().filter(|name| is_override_header(name)) {
        let items = headers.get_all(name).iter().flat_map(header_values::items);
        let tokens = items.filter(|item| Method::from_bytes(item.as_bytes()).is_ok());
        methods.extend(tokens.map(str::to_ascii_uppercase));
    }

    // Some servers also split a query at `;`.
    let parameters = query.into_iter().flat_map(|query| query.split(['&', ';']));
    for (name, value) in parameters.filter_map(|parameter| parameter.split_once('=')) {
        if is_override_parameter(name) {
            let value = percent_decode_str(value).decode_utf8_lossy().replace('+', " ").to_uppercase();
            let items = value.split(',').map(str::trim);
            methods.extend(items.filter(|item| PARAMETER_METHODS.contains(item)).map(str::to_owned));
        }
    }

    methods.remove(method);
    methods
}

/// A quick test that is `false` for most requests whose head has no [`method_overrides`].
#[inline]
pub fn may_override_method(headers: &HeaderMap, query: Option<&str>) -> bool {
    headers.keys().any(is_override_header)
        || query.is_some_and(|query| query.split(['&', ';']).any(may_start_override_parameter))
}

/// Whether a server may read this header as a method override. CGI makes no difference between `_` and `-`.
#[inline]
pub fn is_override_header(name: &HeaderName) -> bool {
    let name = name.as_str();
    let is_alike =
        |(sent, known): (u8, u8)| sent == known || (known == b'-' && !sent.is_ascii_alphanumeric());
    OVERRIDE_HEADERS
        .iter()
        .any(|known| known.len() == name.len() && name.bytes().zip(known.bytes()).all(is_alike))
}

/// Whether a server may read this query parameter as a method override. `name` may be percent-encoded.
pub fn is_override_parameter(name: &str) -> bool {
    // Spares ordinary names the allocations below.
    if !may_start_override_parameter(name) {
        return false;
    }

    let name = parsed_name(name);
    name.split('[').next().is_some_and(|name| name.eq_ignore_ascii_case(OVERRIDE_PARAMETER))
}

/// PHP reads a leading `.` or `[` as `_`, and skips spaces.
fn may_start_override_parameter(text: &str) -> bool {
    text.len() >= OVERRIDE_PARAMETER.len() && text.starts_with(['_', '.', '[', '+', '%'])
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn overrides_of_post(headers: &[(&'static str, &'static str)], query: &str) -> String {
        let pairs = headers.iter().map(|&(name, value)| (HeaderName::from_static(name), value));
        let headers = pairs.map(|(name, value)| (name, HeaderValue::from_static(value))).collect();
        Vec::from_iter(method_overrides("POST", &headers, Some(query), FormMethods::default())).join(" ")
    }

    #[test]
    fn every_spelling_of_an_override_header_counts() {
        for name in ["x-http-method-override", "x-http-method", "x-method-override", "x_http.method_override"]
        {
            assert_eq!(overrides_of_post(&[(name, "delete")], ""), "DELETE", "{name}");
        }
        assert_eq!(
            overrides_of_post(&[("x-http-method", "put, POST"), ("x-http-method", "BAN")], ""),
            "BAN PUT"
        );
        assert_eq!(overrides_of_post(&[("x-http-methods", "PUT"), ("x-http-method", "")], ""), "");
    }

    #[test]
    fn every_spelling_of_the_override_parameter_counts() {
        for query in [
            "_method=DELETE",
            "a=1&_METHOD=delete",
            "a=1;_method=%44elete",
            "%5Fm%65thod=DELETE",
            ".method=DELETE",
            "+_method=DELETE+",
            "_method[]=DELETE",
            "_method=POST&_method=DELETE",
        ] {
            assert_eq!(overrides_of_post(&[], query), "DELETE", "{query}");
        }
        for query in ["", "_method", "_method=post", "_method=getUser", "payment_method=DELETE", "method=PUT"]
        {
            assert_eq!(overrides_of_post(&[], query), "", "{query}");
        }
    }

    #[test]
    fn a_stripped_prefix_can_turn_the_next_segment_into_a_host() {
        let path = path_normalization::read("/app//x/admin").expect("it is valid").expect("it is unusual");
        let has_admin = |prefix| other_paths(&path, prefix).iter().any(|it| it.path == "/app/admin");

        assert!(has_admin(Some("/app")));
        assert!(!has_admin(None));
    }
}
