//! `configuration-snippet` and `server-snippet`, if they only set headers, return a response or deny paths.
//!
//! A snippet is translated as a whole or not at all, because any other statement may be a protection.

mod directive;
mod location;
mod location_regex;
mod syntax;

use std::collections::BTreeMap;

use config::headers::Edits;

pub(super) use self::directive::{Directive, SnippetHeader};
pub(super) use self::location::{LOCATIONS_MAX, Location, Selector};
use super::annotations::AnnotationParser;
use super::catalog::{Handling, SNIPPET};
use super::direct_response::DirectResponse;
use super::upstream_host::UpstreamHost;
use super::variables::{NginxString, UnknownVariable};

/// A route can append a header or set it on the gateway's own errors, but not both. These have only one
/// value, so `add_header … always` sets them.
const SINGLE_VALUED: [&str; 7] = [
    "access-control-allow-credentials",
    "access-control-allow-origin",
    "referrer-policy",
    "strict-transport-security",
    "x-content-type-options",
    "x-frame-options",
    "x-xss-protection",
];

/// The part of a snippet that cannot be translated. It quotes no value, which could be a credential.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnippetError {
    #[error("more than 8 KiB")]
    TooLong,
    #[error("a missing or misplaced `;`, brace or quote")]
    Syntax,
    #[error("a block, such as `if` or a nested `location`")]
    Block,
    #[error("the directive `{0:.64}` in a `location`")]
    InLocation(String),
    #[error("an empty `location`")]
    EmptyLocation,
    #[error("the location `{0:.64}`")]
    LocationPath(String),
    #[error("more than {LOCATIONS_MAX} locations")]
    TooManyLocations,
    #[error("the directive `{0:.64}`")]
    Directive(String),
    #[error("the arguments of `{0}`")]
    Arguments(String),
    #[error("the option `{0:.64}`")]
    Flag(String),
    #[error("the header `{0:.64}`")]
    Header(String),
    #[error("a second Set-Cookie")]
    SecondCookie,
    #[error("a variable in a response body")]
    BodyVariable,
    #[error(transparent)]
    Variable(#[from] UnknownVariable),
}

/// Values by lower-case name. `None` removes the header.
pub(super) type ReplacedHeaders = BTreeMap<String, Option<NginxString>>;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Snippet {
    pub request_headers: ReplacedHeaders,
    pub upstream_host: Option<UpstreamHost>,
    pub response_headers: ReplacedHeaders,
    pub added_headers: BTreeMap<String, NginxString>,
    /// Of the first `return`.
    pub response: Option<DirectResponse>,
    /// In order of precedence.
    pub locations: Vec<Location>,
    /// Whether it allows caching with a header that nginx would leave out of error responses.
    caches_errors: bool,
    /// Whether the Service also gets the password that `auth-secret` has verified.
    pub forwards_credential: bool,
    /// Whether it passes on a header that the gateway does not accept from every client.
    trusts_client: bool,
}

impl Snippet {
    pub fn of_paths(parser: &mut AnnotationParser<'_>) -> Self {
        Self::read(parser, "configuration-snippet", Handling::ClosePaths(SNIPPET)).unwrap_or_default()
    }

    pub fn of_hosts(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        let snippet = Self::read(parser, "server-snippet", Handling::CloseHosts(SNIPPET))?;
        if snippet.changes_request() {
            let advice = "ingress-nginx ignores it there too. Move it to `configuration-snippet`.";
            parser.report("server-snippet (`proxy_set_header`)", Handling::Ignore(advice));
        }
        Some(snippet)
    }

    pub fn changes_request(&self) -> bool {
        !self.request_headers.is_empty() || self.upstream_host.is_some()
    }

    /// Whether it returns an error status for all paths, or for a location.
    pub fn denies_requests(&self) -> bool {
        self.response.as_ref().is_some_and(DirectResponse::is_denial)
            || self.locations.iter().any(Location::is_blocking)
    }

    pub fn has_only_locations(&self) -> bool {
        let edits_response = !self.response_headers.is_empty() || !self.added_headers.is_empty();
        !self.locations.is_empty() && self.response.is_none() && !edits_response
    }

    fn read(parser: &mut AnnotationParser<'_>, name: &str, if_invalid: Handling) -> Option<Self> {
        let snippet = Self::parse(parser.long_string(name)?)
            .inspect_err(|error| parser.report(&format!("{name} ({error})"), if_invalid))
            .ok()?;
        if snippet.trusts_client {
            let advice = "Forwarding headers pass only from `node.http.trusted_proxies` and if they are in \
                          `node.http.trusted_headers`, and names with `_` only with \
                          `accept: [underscores]` in a RoutePolicy.";
            parser.report(&format!("{name} (a header with the client's value)"), Handling::Ignore(advice));
        }
        if snippet.caches_errors && snippet.response.is_none() {
            let advice = "The Service's errors also get the header, so clients may cache them. Let the \
                          Service send the header, or accept that by adding `always`.";
            parser
                .report(&format!("{name} (the status condition of `add_header`)"), Handling::Ignore(advice));
        }
        Some(snippet)
    }

    fn parse(text: &str) -> Result<Self, SnippetError> {
        let mut snippet = Self::default();
        for directive in Directive::parse_all(text)? {
            match directive {
                Directive::MoreSetHeader(header) => snippet.set_response_header(header)?,
                Directive::AddHeader { header, always } => snippet.add_response_header(header, always)?,
                Directive::ProxySetHeader(header) => snippet.set_request_header(header)?,
                Directive::Return(response) => {
                    snippet.response.get_or_insert(response);
                }
                Directive::Location(location) => snippet.locations.push(location),
            }
        }

        if snippet.locations.len() > LOCATIONS_MAX {
            return Err(SnippetError::TooManyLocations);
        }
        snippet.locations = location::by_precedence(&snippet.locations);
        Ok(snippet)
    }

    fn set_response_header(&mut self, header: SnippetHeader) -> Result<(), SnippetError> {
        if header.is_request_id() {
            return Ok(());
        }
        replace(&mut self.response_headers, header)
    }

    fn add_response_header(&mut self, header: SnippetHeader, always: bool) -> Result<(), SnippetError> {
        let name = header.name.as_str();
        if header.value.is_empty() || header.is_request_id() {
            return Ok(());
        }
        if always && SINGLE_VALUED.contains(&name) {
            return replace(&mut self.response_headers, header);
        }
        if !Edits::may_set(name) {
            return Err(SnippetError::Header(header.name));
        }
        // Cookies cannot be joined with a comma.
        if name == "set-cookie" && self.added_headers.contains_key(name) {
            return Err(SnippetError::SecondCookie);
        }

        self.caches_errors |= !always && allows_caching(&header);
        self.added_headers.entry(header.name).or_default().append(NginxString::parse(&header.value)?);
        Ok(())
    }

    fn set_request_header(&mut self, header: SnippetHeader) -> Result<(), SnippetError> {
        self.forwards_credential |= header.name == "authorization" && header.repeats_client();
        if header.is_sent_anyway() {
            return Ok(());
        }
        if header.repeats_client() {
            self.trusts_client = true;
            return Ok(());
        }
        if header.name != "host" {
            return replace(&mut self.request_headers, header);
        }

        if !header.has_client_host() {
            self.upstream_host =
                Some(UpstreamHost::parse(&header.value).ok_or(SnippetError::Header(header.name))?);
        }
        Ok(())
    }
}

fn replace(headers: &mut ReplacedHeaders, header: SnippetHeader) -> Result<(), SnippetError> {
    if !Edits::may_remove(&header.name) {
        return Err(SnippetError::Header(header.name));
    }
    let value = if header.value.is_empty() { None } else { Some(NginxString::parse(&header.value)?) };
    headers.insert(header.name, value);
    Ok(())
}

fn allows_caching(header: &SnippetHeader) -> bool {
    let value = header.value.to_ascii_lowercase();
    match header.name.as_str() {
        "cache-control" => {
            !["no-store", "no-cache", "max-age=0"].into_iter().any(|word| value.contains(word))
        }
        "expires" => value.ends_with("gmt"),
        _ => false,
    }
}
