//! Route actions: forward, redirect, respond, split, partition or report usage. Also mirroring and rewrites.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::declare::{choice, section};
use crate::host::{parse_host_header, parse_one_host};
use crate::http::{parse_cookie_name, parse_header_name, parse_media_type};
use crate::identity::parse_claim_name;
use crate::ids::UpstreamName;
use crate::kind::{Kind, Number, Size, Words, list, map, name, short_or, text, timeout};
use crate::path::{InvalidPath, parse_exact, parse_prefix};
use crate::reader::{ConfigValue, Diagnostics, Expected, Fields};
use crate::section::{Choice, Partial, at_most_one, exactly_one, one_key, section};
use crate::shape::Shape;
use crate::template::TargetTemplate;
use crate::units::Percentage;
use crate::yaml::{Value, quote};

choice! {
    /// How a route handles its requests.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Action {
        /// Forwards requests to this upstream.
        Upstream(UpstreamName) = "upstream": name(UpstreamName::parse),
        /// Redirects clients to another URL.
        Redirect(Redirect) = "redirect": section::<Redirect>(),
        /// Returns a static response.
        Respond(Respond) = "respond": section::<Respond>(),
        /// Splits traffic between upstreams by weight.
        Split(Split) = "split": section::<Split>(),
        /// Selects the upstream by tenant, claim or header (sharding).
        Partition(Partition) = "partition": section::<Partition>(),
        /// `true` responds with the caller's own usage of the calendar quotas, as JSON.
        Usage(bool) = "usage": OnlyTrue,
    }
}

impl Action {
    /// The action's YAML key.
    pub fn key(&self) -> &'static str {
        Choice::key(self)
    }

    /// The upstreams that requests may be forwarded to. Empty if the gateway responds itself.
    pub fn upstreams(&self) -> impl Iterator<Item = &UpstreamName> {
        let (one, branches, parts) = match self {
            Self::Upstream(name) => (Some(name), [].as_slice(), None),
            Self::Split(split) => (None, split.branches.as_slice(), None),
            Self::Partition(partition) => (None, [].as_slice(), Some(partition)),
            Self::Redirect(_) | Self::Respond(_) | Self::Usage(_) => (None, [].as_slice(), None),
        };
        let parts = parts.into_iter().flat_map(|it| it.upstreams.values().chain(&it.otherwise));
        one.into_iter().chain(branches.iter().filter_map(Branch::upstream)).chain(parts)
    }
}

/// The value of `usage`.
struct OnlyTrue;

impl Kind for OnlyTrue {
    type Value = bool;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<bool> {
        if value.boolean(diagnostics)? {
            return Some(true);
        }
        value.report(diagnostics, "true").help =
            Some("for a route that does something else, omit `usage`".to_owned());
        None
    }

    fn shape(&self) -> Shape {
        Shape::Boolean
    }
}

section! {
    /// A redirect. Omitted parts are taken from the request, and the query is always kept.
    stored pub struct Redirect checked by check_redirect {
        /// The response status.
        status: u16 = Status(&Self::STATUSES).required(),
        /// The new scheme. Without `scheme`, `host` and `port`, the location is relative, except on
        /// `listeners`.
        scheme: Option<Scheme> =
            Words(&[("http", Scheme::Http), ("https", Scheme::Https)]).optional("the request's"),
        /// The new host, without a port.
        host: Option<String> = text(parse_one_host).optional("the request's"),
        /// The new port.
        port: Option<u16> = Number(1..=65_535).optional("the scheme's default"),
        /// The new path.
        path: Option<NewPath> = at_most_one(),
    }
}

impl Redirect {
    /// The possible statuses.
    pub const STATUSES: [u16; 5] = [301, 302, 303, 307, 308];
    pub(crate) const TARGET_KEYS: [&str; 6] = ["scheme", "host", "port", "path", "prefix", "template"];
}

/// One of these statuses.
struct Status(&'static [u16]);

impl Kind for Status {
    type Value = u16;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<u16> {
        let known = self.0.iter().copied().find(|it| value.whole_number() == Some(i128::from(*it)));
        if known.is_none() {
            let all = Vec::from_iter(self.0.iter().map(u16::to_string)).join(", ");
            value.report(diagnostics, if self.0.len() == 1 { all } else { format!("one of {all}") });
        }
        known
    }

    fn shape(&self) -> Shape {
        Shape::Numbers(self.0)
    }
}

/// Discards a redirect whose target is invalid, so that the target is not reported as missing too.
fn check_redirect(redirect: &mut Partial<Redirect>, fields: &Fields<'_>, _: &mut Diagnostics) {
    let is_written = Redirect::TARGET_KEYS.iter().any(|key| fields.get(key).is_some());
    let parts = (&redirect.scheme, &redirect.host, &redirect.port, &redirect.path);
    if is_written && matches!(parts, (None, None, None, None)) {
        redirect.status = None;
    }
}

fn require_any(fields: &Fields<'_>, keys: &[&str], diagnostics: &mut Diagnostics) {
    if keys.iter().all(|key| fields.get(key).is_none()) {
        let keys: Vec<String> = keys.iter().map(|key| format!("`{key}`")).collect();
        fields.of.report(diagnostics, format!("at least one of {}", keys.join(", "))).found =
            "none of these keys".to_owned();
    }
}

/// A URL scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    /// The scheme's default port.
    pub fn port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

choice! {
    /// A replacement for the request path.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(try_from = "Form", into = "Form")]
    pub enum NewPath {
        /// Replaces the whole path.
        Path(String) = "path": text(parse_exact).like("^/"),
        /// Replaces the matched prefix and keeps the rest of the path. Requires `match.path` to be a prefix.
        Prefix(String) = "prefix": text(parse_prefix).like("^/"),
        /// Builds the path, and optionally a query, from the captures of the matched template or regex.
        Template(TargetTemplate) = "template": text(TargetTemplate::parse).like("^/"),
    }
}

/// The canonical form of a new path.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Form {
    Path(String),
    Prefix(String),
    Template(String),
}

impl TryFrom<Form> for NewPath {
    type Error = InvalidPath;
    fn try_from(form: Form) -> Result<Self, InvalidPath> {
        let path = match form {
            Form::Path(text) => parse_exact(&text).map(Self::Path),
            Form::Prefix(text) => parse_prefix(&text).map(Self::Prefix),
            Form::Template(text) => TargetTemplate::parse(&text).map(Self::Template),
        };
        path.map_err(|rule| InvalidPath { rule })
    }
}

impl From<NewPath> for Form {
    fn from(path: NewPath) -> Form {
        match path {
            NewPath::Path(text) => Form::Path(text),
            NewPath::Prefix(text) => Form::Prefix(text),
            NewPath::Template(template) => Form::Template(template.as_str().to_owned()),
        }
    }
}

section! {
    /// A static response.
    stored pub struct Respond checked by check_respond {
        /// The response status.
        status: u16 = Number(Self::STATUSES).required(),
        /// The response body. Not allowed with status 204, 205 or 304.
        body: String = text(parse_body).or_empty("empty"),
        /// The media type of the body.
        content_type: Option<String> = text(parse_media_type).optional("`text/plain; charset=utf-8`"),
    }
}

impl Respond {
    /// The possible statuses.
    pub const STATUSES: RangeInclusive<u16> = 200..=599;
    /// Statuses whose responses have no body (RFC 9110 sections 15.3.5, 15.3.6 and 15.4.5).
    pub const BODILESS: [u16; 3] = [204, 205, 304];
}

fn parse_body(text: &str) -> Result<String, Expected> {
    if (1..=64 << 10).contains(&text.len()) {
        Ok(text.to_owned())
    } else {
        Err("a string of 1 B to 64 KiB".into())
    }
}

fn check_respond(respond: &mut Partial<Respond>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let status = respond.status.filter(|status| Respond::BODILESS.contains(status));
    if let (Some(status), Some(value)) = (status, fields.get("body")) {
        value.report_key(diagnostics, format!("a body with status {status}"), "no body").help =
            Some("responses with status 204, 205 and 304 have no body".to_owned());
    }
    if let (None, Some(value)) = (fields.get("body"), fields.get("content_type")) {
        value.report_key(diagnostics, "a content type without a body", "a `body`");
    }
}

section! {
    /// A weighted traffic split between upstreams.
    stored pub struct Split {
        /// The sticky key: the same tenant, client or address (IPv6 by its /64) goes to the same upstream
        /// while the weights are unchanged. `request` picks at random each time. `tenant` and `client`
        /// require an authenticated route.
        by: SplitBy = Words(&SplitBy::ALL).required(),
        /// Distinct upstreams and their weights. When the weights change, only the difference moves to
        /// another upstream.
        branches: Vec<Branch> = Branches.required(),
        /// A header or cookie with which a request selects its upstream by name. Meant for testing; it is not
        /// access control.
        #[serde(rename = "override")]
        chosen_by as "override": Option<SplitOverride> = one_key().optional("none"),
    }
}

/// The sticky key of a traffic split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SplitBy {
    /// The token's tenant.
    Tenant,
    /// The token's client.
    Client,
    /// The client's address; IPv6 by its /64.
    Address,
    /// A random choice for each request.
    Request,
}

impl SplitBy {
    const ALL: [(&'static str, Self); 4] = [
        ("tenant", Self::Tenant),
        ("client", Self::Client),
        ("address", Self::Address),
        ("request", Self::Request),
    ];
}

section! {
    /// One share of a split.
    stored pub struct Branch {
        /// What handles its requests.
        #[serde(flatten)]
        target: BranchTarget = exactly_one(),
        /// Relative weight. At least one branch must have a weight above 0.
        weight: u32 = Number(0..=Self::WEIGHT_MAX).required(),
    }
}

impl Branch {
    pub const WEIGHT_MAX: u32 = 1_000_000;

    /// `None` if the branch responds with an error.
    pub fn upstream(&self) -> Option<&UpstreamName> {
        match &self.target {
            BranchTarget::Upstream(name) => Some(name),
            BranchTarget::Status(_) => None,
        }
    }
}

choice! {
    /// What handles the requests of a branch.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum BranchTarget {
        /// The upstream's name.
        Upstream(UpstreamName) = "upstream": name(UpstreamName::parse),
        /// Rejects the requests with `no-backend`.
        Status(u16) = "status": Status(&[500]),
    }
}

struct Branches;

impl Branches {
    fn list(&self) -> impl Kind<Value = Vec<Branch>> {
        list(section::<Branch>(), 16).at_least(2, "2 to 16 branches")
    }
}

impl Kind for Branches {
    type Value = Vec<Branch>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Vec<Branch>> {
        let branches = self.list().read(value, diagnostics)?;
        let mut seen = BTreeSet::new();
        for item in value.items(&mut Diagnostics::default(), usize::MAX) {
            let Some(fields) = item.fields(&mut Diagnostics::default(), &["upstream"]) else { continue };
            let Some(name) = fields.get("upstream") else { continue };
            if let Value::Text(text) = name.value()
                && !seen.insert(text)
            {
                name.report(diagnostics, "a different upstream for each branch").found =
                    format!("a duplicate {}", quote(text));
            }
        }
        if branches.len() >= 2 && branches.iter().all(|branch| branch.weight == 0) {
            value.report(diagnostics, "at least one weight above 0").found = "only weights of 0".to_owned();
        }
        Some(branches)
    }

    fn shape(&self) -> Shape {
        self.list().shape()
    }
}

choice! {
    /// Where a request names its upstream, overriding a split.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum SplitOverride {
        /// The header of this name.
        Header(String) = "header": text(parse_header_name),
        /// The cookie of this name.
        Cookie(String) = "cookie": text(parse_cookie_name),
    }
}

section! {
    /// Sharding: each upstream holds the data of some tenants, regions or the like.
    stored pub struct Partition {
        /// The partition key: `tenant`, a token claim, or a header. The client controls a header, so it can
        /// locate data but not protect it.
        by: PartitionBy = short_or(text(parse_by_tenant), one_key()).required(),
        /// The upstream for each key value. Several values may share one.
        upstreams: BTreeMap<String, UpstreamName> = map(parse_part, name(UpstreamName::parse), 1_000)
            .not_empty("at least one partition", "")
            .required(),
        /// The upstream for requests whose key is unlisted, missing, or has several values.
        otherwise as "default": Option<UpstreamName> =
            name(UpstreamName::parse).optional("they get 404"),
    }
}

choice! {
    /// The partition key.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum PartitionBy {
        /// The token's tenant.
        Tenant,
        /// The token's claim of this name.
        Claim(String) = "claim": text(parse_claim_name),
        /// The header of this name.
        Header(String) = "header": text(parse_header_name),
    }
}

fn parse_by_tenant(text: &str) -> Result<PartitionBy, Expected> {
    if text == "tenant" {
        return Ok(PartitionBy::Tenant);
    }
    Err("`tenant`, `{claim: …}` or `{header: …}`".into())
}

pub(crate) fn parse_part(text: &str) -> Result<String, Expected> {
    let plain = !text.chars().any(char::is_control) && text.trim() == text;
    if plain && (1..=256).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err("1 to 256 bytes without control characters and without leading or trailing whitespace".into())
}

section! {
    /// Request mirroring. Copies go to another upstream, whose responses are discarded. They are not charged
    /// to quotas, and never delay or fail the original request.
    stored pub struct Mirror {
        /// The upstream that receives the copies.
        upstream: UpstreamName = name(UpstreamName::parse).required(),
        /// Percentage of requests to mirror, sampled independently.
        share as "percentage": Percentage = text(Percentage::parse).required(),
        /// Requests with a larger body are not mirrored.
        body_bytes_max: u64 = Size(0..=1 << 20).or("64KiB").always_stored(),
        /// Timeout from the request headers to the last byte of the mirror's response.
        timeout: Duration = timeout().or("5s").always_stored(),
    }
}

section! {
    /// Rewrites the path and host before forwarding. The query is kept.
    stored pub struct Rewrite checked by check_rewrite {
        /// The new path.
        path: Option<NewPath> = at_most_one(),
        /// The new `Host` header, with an optional port.
        host: Option<String> = text(parse_host_header).optional("the endpoint's"),
    }
}

fn check_rewrite(_: &mut Partial<Rewrite>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    require_any(fields, &["path", "prefix", "template", "host"], diagnostics);
}
