//! Predicts which route a client's request matches, and finds a request for each route.
//!
//! The product's own routing table matches requests to routes. A client sends the path, headers, cookies,
//! query and claims that its route requires, with an example for each regular expression.

use std::collections::BTreeMap;

use config::action::Scheme;
use config::meter::Api;
use config::path::{Path, Segment};
use config::reader::Expected;
use config::route::{Condition, Route};
use http::header::COOKIE;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName};
use router::MatchInput;

use super::{Revision, access};
use crate::history::request::{RequestedModel, Target};
use crate::machine::addresses::address_of;

/// Candidates for a route that matches any value: the most natural first, and those that other routes rarely
/// match last.
const HOSTS: [&str; 2] = ["api.example", "elsewhere.example"];
const METHODS: [&str; 6] = ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD"];
const LAST_SEGMENTS: std::ops::RangeInclusive<u8> = 1..=40;

/// Why no client can reach a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreachable {
    #[error("it only responds with an error")]
    OnlyErrors,
    #[error("no example was found for one of its conditions")]
    NoExample,
    #[error("other routes match first")]
    Shadowed,
    #[error("it does not serve this model through this API")]
    UnknownModel,
}

impl Revision {
    /// The route that matches a request.
    pub fn takes(&self, target: &Target) -> Option<&Route> {
        let asked = MatchInput {
            method: &target.method,
            query: target.query.as_deref(),
            scheme: if target.is_https { Scheme::Https } else { Scheme::Http },
            ..MatchInput::get(&target.host, &target.path, &target.headers, address_of(1).into())
        };
        let found =
            self.table.find(&asked, |entry| access::has_claims(&target.claims, &entry.matches().claims));
        found.ok().map(|place| &self.document.routes[*place])
    }

    /// A request that matches the named route, with `method` or the first allowed one. `None` if there is no
    /// such route.
    ///
    /// # Errors
    /// If no such request can reach the route.
    pub fn target(&self, route: &str, method: Option<&str>) -> Option<Result<Target, Expected>> {
        self.target_with(route, method, None)
    }

    /// Like [`Revision::target`], for a call of `model` instead of the route's first model.
    pub fn target_with(
        &self,
        route: &str,
        method: Option<&str>,
        model: Option<&RequestedModel>,
    ) -> Option<Result<Target, Expected>> {
        let route = self.route(route)?;
        Some(self.request_with(route, method, model).map_err(|why| {
            let methods = &route.matches.methods;
            let expected = match why {
                Unreachable::Shadowed if method.is_some() && !methods.is_empty() => {
                    format!("a method of route {}: {}", route.name, methods.join(", "))
                }
                _ => format!("a route that clients can reach; no client can reach this route: {why}"),
            };
            Expected { expected, help: None }
        }))
    }

    /// Like [`Revision::target`], for a route of this revision.
    pub fn request_for(&self, route: &Route, method: Option<&str>) -> Result<Target, Unreachable> {
        self.request_with(route, method, None)
    }

    /// Like [`Revision::target_with`], for a route of this revision.
    pub fn request_with(
        &self,
        route: &Route,
        method: Option<&str>,
        model: Option<&RequestedModel>,
    ) -> Result<Target, Unreachable> {
        if route.upstreams().next().is_none() {
            return Err(Unreachable::OnlyErrors);
        }
        let entry = self.called_model(route, model);
        if model.is_some() && entry.is_none() {
            return Err(Unreachable::UnknownModel);
        }

        let conditions = &route.matches;
        let mut target = with_conditions(route).ok_or(Unreachable::NoExample)?;
        target.model = entry.map_or_default(|entry| entry.name.to_string());
        let inference = self.inference_path(route, model);
        let paths = paths(&conditions.path, inference.as_deref().unwrap_or_default());
        if paths.is_empty() {
            return Err(Unreachable::NoExample);
        }

        let methods = match method {
            Some(method) => vec![method],
            None if inference.is_some() && conditions.methods.iter().any(|it| it == "POST") => vec!["POST"],
            None => strs(&conditions.methods, if inference.is_some() { &["POST"] } else { &METHODS }),
        };

        // Try each scheme, method, host and path, until no other route takes the request.
        for (is_https, method) in
            [false, true].into_iter().flat_map(|it| methods.iter().map(move |method| (it, method)))
        {
            target.is_https = is_https;
            target.method = (*method).to_owned();
            for host in strs(&conditions.hosts, &HOSTS) {
                // Replace the wildcard with a concrete label.
                target.host = host.replacen('*', "any", 1);
                for path in &paths {
                    target.path.clone_from(path);
                    if self.takes(&target).is_some_and(|taken| taken.name == route.name) {
                        return Ok(target);
                    }
                }
            }
        }
        Err(Unreachable::Shadowed)
    }

    /// The routes that no client can reach, each with the reason.
    pub fn unreachable_routes(&self) -> Vec<String> {
        let describe =
            |route: &Route| Some(format!("{} ({})", route.name, self.request_for(route, None).err()?));
        self.document.routes.iter().filter_map(describe).collect()
    }

    /// How the paths end that a route's meter accepts. `None` if it accepts any.
    fn inference_path(&self, route: &Route, model: Option<&RequestedModel>) -> Option<String> {
        let first_api = *route.meter.as_ref()?.api.first()?;
        let api = model.map_or(first_api, |model| model.api);
        if api != Api::Gemini {
            return Some(endpoint(api).to_owned());
        }

        let name = match model {
            Some(model) => model.name.clone(),
            None => super::costs::requested_name(self.first_model(route)?),
        };
        Some(format!("/models/{name}{}", endpoint(api)))
    }
}

/// How the path of a call ends.
pub fn endpoint(api: Api) -> &'static str {
    match api {
        Api::OpenaiChat => "/chat/completions",
        Api::OpenaiResponses => "/responses",
        Api::OpenaiEmbeddings => "/embeddings",
        Api::Anthropic => "/messages",
        Api::Gemini => ":generateContent",
    }
}

/// Paths that match, with a number wherever any segment would do. A prefix is followed by `suffix`.
fn paths(path: &Path, suffix: &str) -> Vec<String> {
    match path {
        Path::Exact(text) => vec![text.clone()],
        Path::Prefix(prefix) => {
            let below = LAST_SEGMENTS.map(|last| format!("{}/{last}{suffix}", prefix.trim_end_matches('/')));
            // A template such as `/orders/{id}` may take all of those.
            below.chain([prefix.clone()]).collect()
        }
        Path::Template(template) => {
            let segment = |segment, last| match segment {
                Segment::Literal(literal) => format!("/{literal}"),
                Segment::Capture(_) | Segment::Rest(_) => format!("/{last}"),
            };
            LAST_SEGMENTS.map(|last| template.segments().map(|it| segment(it, last)).collect()).collect()
        }
        Path::Regex(pattern) => {
            let is_valid = |path: &String| {
                !path.contains("//") && path.parse::<PathAndQuery>().is_ok_and(|it| it.path() == path)
            };
            let examples = pattern.pattern().examples().iter();
            examples.map(|path| format!("/{}", path.trim_start_matches('/'))).filter(is_valid).collect()
        }
    }
}

/// A target with the headers, cookies, query and claims that a route requires.
pub fn with_conditions(route: &Route) -> Option<Target> {
    let conditions = &route.matches;
    let mut headers = HeaderMap::new();
    for (name, value) in examples(&conditions.headers)? {
        headers.insert(HeaderName::try_from(name).ok()?, value.as_bytes().try_into().ok()?);
    }

    let cookies =
        Vec::from_iter(examples(&conditions.cookies)?.iter().map(|(name, value)| format!("{name}={value}")));
    if !cookies.is_empty() {
        headers.append(COOKIE, cookies.join("; ").into_bytes().try_into().ok()?);
    }

    let query = serde_urlencoded::to_string(examples(&conditions.query)?).ok()?;
    Some(Target {
        route: route.name.to_string(),
        query: (!query.is_empty()).then_some(query),
        headers,
        claims: access::required_claims(route),
        ..Target::default()
    })
}

/// Names and values that meet the conditions.
fn examples(conditions: &BTreeMap<String, Condition>) -> Option<Vec<(&str, &str)>> {
    let mut examples = Vec::new();
    for (name, condition) in conditions {
        let value = match condition {
            Condition::Equal(value) => value,
            Condition::Regex(pattern) => pattern.examples().iter().find(|it| it.trim() == *it)?,
            Condition::Present(true) => "1",
            Condition::Present(false) => continue,
        };
        examples.push((name.as_str(), value));
    }
    Some(examples)
}

fn strs<'a>(given: &'a [String], others: &[&'a str]) -> Vec<&'a str> {
    if given.is_empty() { others.to_vec() } else { given.iter().map(String::as_str).collect() }
}
