//! A route's `cache`: who shares a stored response, and for how long.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::declare::{choice, section};
use crate::expressions::parse_expression_name;
use crate::gateway::GatewayConfiguration;
use crate::headers::EditValue;
use crate::http::parse_header_name;
use crate::identity::parse_claim_name;
use crate::ids::UpstreamName;
use crate::kind::{DurationIn, Kind, short_or, text, texts};
use crate::reader::{Expected, nearest};
use crate::route::Route;
use crate::section::one_key;
use crate::template::Variable;

section! {
    /// The response cache of a route.
    stored pub struct Cache {
        /// Who shares a response: `caller`, `tenant` or `all`. A list adds claims, headers and values that
        /// must be equal too.
        key: Vec<CacheKeyPart> = texts(part(), 7).or_empty("`caller`"),
        /// The lifetime of a response with status 200, 203, 204, 301 or 308 that states none. It never applies
        /// to POST.
        keep_for: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(7 * 86_400))
                .optional("such a response is not stored"),
    }
}

choice! {
/// One component of a cache's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CacheKeyPart {
    /// One caller, or all anonymous callers if the response is `public`.
    Caller,
    /// All callers of a tenant.
    Tenant,
    /// Every caller that the route admits.
    All,
    /// The values of this claim. A caller without it is kept apart, as under `caller`.
    Claim(String) = "claim": text(parse_claim_name),
    /// The values of this header, as the upstream receives it.
    Header(String) = "header": text(parse_header_name),
    /// This entry of the route's `values`.
    Value(String) = "value": text(parse_expression_name),
}
}

/// The set of callers that may share a response, from the narrowest to the widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sharing {
    Caller,
    Tenant,
    All,
}

impl CacheKeyPart {
    const WORDS: [&'static str; 3] = ["caller", "tenant", "all"];

    fn parse(text: &str) -> Result<Self, Expected> {
        match text {
            "caller" => Ok(Self::Caller),
            "tenant" => Ok(Self::Tenant),
            "all" => Ok(Self::All),
            _ => {
                let expected = "`caller`, `tenant`, `all`, `{claim: …}`, `{header: …}` or `{value: …}`";
                Err(Expected { expected: expected.to_owned(), help: nearest(text, Self::WORDS) })
            }
        }
    }

    pub(crate) fn sharing(&self) -> Option<Sharing> {
        match self {
            Self::Caller => Some(Sharing::Caller),
            Self::Tenant => Some(Sharing::Tenant),
            Self::All => Some(Sharing::All),
            Self::Claim(_) | Self::Header(_) | Self::Value(_) => None,
        }
    }
}

fn part() -> impl Kind<Value = CacheKeyPart> {
    short_or(text(CacheKeyPart::parse).like("^(caller|tenant|all)$"), one_key())
}

impl Cache {
    pub fn sharing(&self) -> Sharing {
        self.key.iter().find_map(CacheKeyPart::sharing).unwrap_or(Sharing::Caller)
    }

    pub fn claims(&self) -> impl Iterator<Item = &str> {
        self.key.iter().filter_map(|part| match part {
            CacheKeyPart::Claim(name) => Some(name.as_str()),
            _ => None,
        })
    }

    pub fn headers(&self) -> impl Iterator<Item = &str> {
        self.key.iter().filter_map(|part| match part {
            CacheKeyPart::Header(name) => Some(name.as_str()),
            _ => None,
        })
    }

    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.key.iter().filter_map(|part| match part {
            CacheKeyPart::Value(name) => Some(name.as_str()),
            _ => None,
        })
    }
}

impl Route {
    /// The request headers in the route's cache key: those that `cache.key` names, and those that the route
    /// fills from a template. The request ID is left out, because it would make every key unique.
    pub fn cache_key_headers(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.cache.iter().flat_map(|cache| cache.headers()).collect();
        let edits = &self.headers.request;
        for (name, value) in edits.set.iter().chain(&edits.add) {
            let mut variables = value.template().into_iter().flat_map(|template| template.names());
            if variables.any(|variable| Variable::named(variable) != Some(Variable::RequestId)) {
                names.push(name);
            }
        }

        names.sort_unstable();
        names.dedup();
        names
    }

    /// The names that the route adds to a response's `Vary`, in lower case. `None`: it adds `*`, or a template
    /// that could name any header.
    pub fn added_vary(&self) -> Option<Vec<String>> {
        let edits = &self.headers.response;
        let values =
            [&edits.set, &edits.add, &edits.always].into_iter().filter_map(|values| values.get("vary"));

        let mut names = Vec::new();
        for value in values.flat_map(EditValue::items) {
            let EditValue::Literal(list) = value else { return None };
            names.extend(list.split(',').map(|name| name.trim().to_ascii_lowercase()));
        }
        names.retain(|name| !name.is_empty());
        if names.iter().any(|name| name == "*") { None } else { Some(names) }
    }
}

impl GatewayConfiguration {
    /// How long a node serves cache hits on `route` after its view lease has expired.
    pub fn serves_hits_for(&self, route: &Route) -> Duration {
        match route.access.credentials() {
            Some(access) => access.serve_stale_for,
            None => self.serve_for(),
        }
    }

    /// The upstreams of all routes with `cache`.
    pub fn cached_upstreams(&self) -> BTreeSet<&UpstreamName> {
        self.routes.iter().filter(|route| route.cache.is_some()).flat_map(Route::upstreams).collect()
    }
}
