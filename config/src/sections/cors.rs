//! CORS (cross-origin resource sharing) policies.

use std::time::Duration;

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::host::parse_host;
use crate::http::{parse_header_name, parse_method};
use crate::kind::{Boolean, DurationIn, Kind, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::Partial;

section! {
    /// A CORS policy. Requests from other origins are still served; the browser withholds the response from
    /// the page.
    stored pub struct Cors checked by check_cors {
        /// Allowed origins: `https://shop.example`, `https://*.shop.example` for all subdomains, or `*` for
        /// any. Apps and browser extensions have their own schemes: `capacitor://localhost`,
        /// `moz-extension://*`.
        origins: Vec<String> = texts(text(parse_origin), 64).at_least(1, "at least one origin").required(),
        /// Whether pages may send cookies and client certificates. Tokens in `Authorization` do not require
        /// this.
        credentials: bool = Boolean.or("false"),
        /// The methods that a preflight allows. Browsers always allow GET, HEAD and POST.
        methods: Vec<String> = texts(text(parse_method), 64).or_empty("those of the route"),
        /// Allowed request headers. `*` allows all, also with `credentials`.
        headers: Vec<String> = texts(text(parse_header_name), 64).or_empty("whatever the preflight requests"),
        /// Response headers that pages may read, in addition to the gateway's own.
        expose: Vec<String> = texts(text(parse_header_name), 64).or_empty("none"),
        /// How long a browser may cache a preflight response.
        max_age: Duration = DurationIn(Duration::ZERO..=Duration::from_hours(24)).or("10m"),
    }
}

fn check_cors(cors: &mut Partial<Cors>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let is_any = cors.origins.iter().flatten().any(|origin| origin.ends_with('*'));
    if is_any
        && cors.credentials == Some(true)
        && let Some(value) = fields.get("credentials")
    {
        value
            .report_key(diagnostics, "credentials allowed for every origin", "an explicit list of `origins`")
            .help = Some("any website could send requests as its visitors".into());
    }
}

/// Whether a lower-case scheme (RFC 3986 section 3.1) can be an app's own. Pages from `file` send the origin
/// `null`, and no page comes from the other schemes that browsers reserve.
fn is_app_scheme(scheme: &str) -> bool {
    scheme.starts_with(|first: char| first.is_ascii_lowercase())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        && !matches!(scheme, "http" | "https" | "file" | "ftp" | "ws" | "wss")
}

const ORIGIN_RULE: &str = "an origin such as https://shop.example, without a path";

/// Normalizes an origin to its serialized form (RFC 6454 section 6.2). A leading `*.` is allowed.
fn parse_origin(text: &str) -> Result<String, Expected> {
    if text == "*" {
        return Ok(text.to_owned());
    }
    normalize_origin(text).ok_or_else(|| ORIGIN_RULE.into())
}

fn normalize_origin(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let default_port = match scheme.as_str() {
        "http" => "80",
        "https" => "443",
        other if !is_app_scheme(other) => return None,
        // Firefox gives an extension another host in each installation.
        _ if rest == "*" => return Some(format!("{scheme}://*")),
        _ => "",
    };

    let is_port =
        |port: &str| port.parse::<u16>().is_ok_and(|number| number > 0 && number.to_string() == port);
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if is_port(port) => (host, port),
        _ => (rest, default_port),
    };
    let host = parse_host(host).ok()?;

    if port == default_port {
        return Some(format!("{scheme}://{host}"));
    }
    Some(format!("{scheme}://{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_stored_as_browsers_write_them() {
        let origin = |text| parse_origin(text).ok();
        for (text, stored) in [
            ("*", "*"),
            ("https://Shop.Example", "https://shop.example"),
            ("https://shop.example:443", "https://shop.example"),
            ("http://localhost:3000", "http://localhost:3000"),
            ("https://*.shop.example:8443", "https://*.shop.example:8443"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("HTTPS://shop.example:443", "https://shop.example"),
            ("capacitor://localhost", "capacitor://localhost"),
            ("app://localhost:80", "app://localhost:80"),
            ("moz-extension://*", "moz-extension://*"),
        ] {
            assert_eq!(origin(text).as_deref(), Some(stored), "{text}");
        }

        for text in [
            "",
            "shop.example",
            "https://",
            "https://a/",
            "https://a:0",
            "https://a:080",
            "ftp://a",
            "file://a",
            "1app://a",
            "*://a",
            "app://",
            "null",
            "https://*",
        ] {
            assert_eq!(origin(text), None, "{text}");
        }
    }
}
