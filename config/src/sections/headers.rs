//! Header edits of a route, and the rewriting of an upstream's cookies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::findings::{Findings, ValuePath};
use crate::host::parse_one_host;
use crate::http::{parse_header_name, parse_header_value};
use crate::kind::{Boolean, Kind, list, map, short_or, text, texts};
use crate::path::parse_exact;
use crate::reader::{ConfigValue, Diagnostics, Expected};
use crate::section::section;
use crate::shape::Shape;
use crate::template::HeaderTemplate;
use crate::yaml::Value;

/// Values by header name.
pub type HeaderValues = BTreeMap<String, EditValue>;

section! {
    /// Headers that a route changes.
    #[derive(Default)]
    stored pub struct Headers {
        /// Changes to the request sent upstream.
        request: Edits = section().or_empty("no changes"),
        /// Changes to upstream responses, redirects and `respond`.
        response: ResponseEdits = section().or_empty("no changes"),
    }
}

impl Headers {
    /// Each map of values, with the two keys below `headers` that lead to it.
    pub(crate) fn maps(&self) -> [(&'static str, &'static str, &HeaderValues); 5] {
        [
            ("request", "set", &self.request.set),
            ("request", "add", &self.request.add),
            ("response", "set", &self.response.set),
            ("response", "add", &self.response.add),
            ("response", "always", &self.response.always),
        ]
    }

    pub fn templates(&self) -> impl Iterator<Item = &HeaderTemplate> {
        self.maps().into_iter().flat_map(|(.., map)| map.values()).flat_map(EditValue::templates)
    }
}

section! {
    /// Changes to a request, applied in the order `remove`, `set`, `add`.
    #[derive(Default)]
    stored pub struct Edits {
        /// Removes all headers with these names.
        remove: Vec<String> = texts(text(parse_removed), 32).or_empty("none"),
        /// Sets headers, replacing existing values.
        set: HeaderValues = request_values().or_empty("none"),
        /// Appends headers, keeping existing values.
        add: HeaderValues = request_values().or_empty("none"),
    }
}

section! {
    /// Changes to a response, applied in the order `remove`, `always`, `set`, `add`.
    #[derive(Default)]
    stored pub struct ResponseEdits {
        /// Removes all headers with these names.
        remove: Vec<String> = texts(text(parse_removed), 32).or_empty("none"),
        /// Sets headers, replacing existing values.
        set: HeaderValues = values().or_empty("none"),
        /// Appends headers, keeping existing values. A list adds several of one name, such as `set-cookie`.
        add: HeaderValues = map(parse_set, OneOrSeveral, 32).or_empty("none"),
        /// Like `set`, but also on the gateway's own error responses.
        always: HeaderValues = values().or_empty("none"),
    }
}

/// Whether `authorization` may be set depends on its value and on the route, so it is checked later.
pub(crate) fn request_values() -> impl Kind<Value = HeaderValues> {
    map(parse_removed, EditValueKind.named("header-value"), 32)
}

fn values() -> impl Kind<Value = HeaderValues> {
    map(parse_set, EditValueKind.named("header-value"), 32)
}

/// The value of a header that a route sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum EditValue {
    Literal(String),
    /// Only in `headers.response.add`. No item is itself a list.
    Several(Vec<EditValue>),
    Templated(Templated),
}

impl EditValue {
    /// `None` for a literal or a list.
    pub fn template(&self) -> Option<&HeaderTemplate> {
        match self {
            Self::Literal(_) | Self::Several(_) => None,
            Self::Templated(value) => Some(&value.template),
        }
    }

    /// The value itself, or the items of a list.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::Several(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    pub fn templates(&self) -> impl Iterator<Item = &HeaderTemplate> {
        self.items().iter().filter_map(Self::template)
    }
}

section! {
    /// A header value that depends on the request.
    stored pub struct Templated {
        /// Fills in `{client_address}`, `{scheme}`, `{host}`, `{path}`, `{request_uri}`, `{request_id}`,
        /// `{route}`, `{client_certificate}` (percent-encoded PEM), `{client_certificate_subject}`,
        /// `{client_certificate_issuer}`, `{client_certificate_verify}` (`SUCCESS` or `NONE`) and the
        /// captures of `match.path`.
        template: HeaderTemplate = text(HeaderTemplate::parse).required(),
    }
}

struct EditValueKind;

impl EditValueKind {
    fn forms() -> impl Kind<Value = EditValue> {
        short_or(
            text(parse_header_value).then(EditValue::Literal),
            section::<Templated>().then(EditValue::Templated),
        )
    }
}

impl Kind for EditValueKind {
    type Value = EditValue;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<EditValue> {
        Self::forms().read(value, diagnostics)
    }

    fn shape(&self) -> Shape {
        Self::forms().shape()
    }

    fn check(&self, value: &EditValue, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if matches!(value, EditValue::Several(_)) {
            findings.error(path, "a list", "one value");
        }
    }
}

struct OneOrSeveral;

impl OneOrSeveral {
    fn one() -> impl Kind<Value = EditValue> {
        EditValueKind.named("header-value")
    }

    fn several() -> impl Kind<Value = Vec<EditValue>> {
        list(Self::one(), 8).at_least(1, "at least one value")
    }
}

impl Kind for OneOrSeveral {
    type Value = EditValue;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<EditValue> {
        match value.value() {
            Value::List(_) => Self::several().read(value, diagnostics).map(EditValue::Several),
            _ => Self::one().read(value, diagnostics),
        }
    }

    fn shape(&self) -> Shape {
        Shape::Either(vec![Self::one().shape(), Self::several().shape()])
    }

    fn check(&self, value: &EditValue, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        let EditValue::Several(items) = value else { return Self::one().check(value, path, findings) };
        Self::several().check(items, path, findings);
    }
}

impl Edits {
    /// Hop-by-hop, framing and gateway-owned headers.
    const RESERVED: [&str; 13] = [
        "connection",
        "content-length",
        "expect",
        "host",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "x-request-id",
    ];

    /// Whether nothing is changed.
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty() && self.add.is_empty()
    }

    /// Whether a header of this name may be removed.
    pub fn may_remove(name: &str) -> bool {
        !Self::RESERVED.contains(&name) && !name.starts_with("quorumgate-")
    }

    /// Whether a header of this name may be set or added. A route must not give its clients a credential.
    pub fn may_set(name: &str) -> bool {
        name != "authorization" && Self::may_remove(name)
    }
}

pub(crate) fn parse_removed(name: &str) -> Result<String, Expected> {
    let name = parse_header_name(name)?;
    if Edits::may_remove(&name) {
        return Ok(name);
    }
    Err("a header other than hop-by-hop, framing, `host`, `x-request-id` and `quorumgate-*` headers".into())
}

pub(crate) fn parse_set(name: &str) -> Result<String, Expected> {
    let name = parse_removed(name)?;
    if Edits::may_set(&name) {
        return Ok(name);
    }
    Err(Expected::from("a header other than `authorization`").with_help(
        "a request can `set` it only from a `template`; to authenticate to an upstream, use its `credential`",
    ))
}

section! {
    /// Changes to the attributes of `Set-Cookie`.
    stored pub struct RewriteCookies {
        /// Maps prefixes of a cookie's `Path` to their replacements. The longest prefix applies.
        path: BTreeMap<String, String> =
            map(parse_cookie_path, text(parse_cookie_path), 16).or_empty("unchanged"),
        /// Maps a cookie's `Domain` to its replacement. An empty string removes the attribute.
        domain: BTreeMap<String, String> =
            map(parse_cookie_domain, text(parse_new_domain), 16).or_empty("unchanged"),
        /// Whether to add `Secure` to cookies that lack it, if the client's scheme is `https`.
        secure: bool = Boolean.or("false"),
    }
}

pub(crate) fn parse_cookie_path(text: &str) -> Result<String, Expected> {
    let path = parse_exact(text).ok().filter(|path| !path.contains(';'));
    path.ok_or_else(|| "a path such as /shop, without wildcards or further attributes".into())
}

/// A leading dot has no meaning (RFC 6265 section 5.2.3).
pub(crate) fn parse_cookie_domain(text: &str) -> Result<String, Expected> {
    parse_one_host(text.trim_prefix('.'))
}

fn parse_new_domain(text: &str) -> Result<String, Expected> {
    if text.is_empty() { Ok(String::new()) } else { parse_cookie_domain(text) }
}
