//! Guards against the [readings](message::readings) that ordinary requests have too: another letter case, a
//! trailing slash, a parameter that stays part of its segment, and a method override. Pure.
//!
//! Express serves `/Admin` and `/admin/` from its handler for `/admin`. But capitals and trailing slashes are
//! common, and so is `;jsessionid=1`. So a request is affected only if, read in such a way, it would go to a
//! route that has the same upstream or blocks the path, and that has a protection which the matched route
//! lacks. The request is then rejected, or in harmless cases served by that route.
//!
//! Each route records whether such a route can exist at all, so most requests need no second lookup.

mod guards;
mod search;

use std::borrow::Cow;

use config::action::Action;
use config::gateway::GatewayConfiguration;
use config::ids::RouteName;
use config::path_normalization::{NormalizedPath, decoded};
use config::quota::KeyPart;
use config::route::Route;
use config::upstream::Upstream;
use message::readings;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;

use self::guards::Guards;
use self::search::VariantSearch;
use super::{Bucket, Table};
use crate::matching::ambiguous_paths::Ambiguity;
use crate::matching::entry::{Candidate, Entry};
use crate::matching::match_input::MatchInput;

/// What a route could expose of other routes.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    /// The sorted numbers of its upstreams. Upstreams with the same endpoints have the same number, and so
    /// do all routes that approve requests for the quota service.
    services: SmallVec<usize, 1>,
    rivals: Rivals,
    /// Whether one of its quotas counts each route separately.
    pub(crate) has_quota_by_route: bool,
}

/// Summarizes the routes whose protections a request could avoid.
#[derive(Clone, Copy, Debug, Default)]
struct Rivals {
    exist: bool,
    /// A path in lower case can be a variant too.
    have_capitals: bool,
    /// A path without a trailing slash can be a variant too.
    have_trailing_slash: bool,
    /// A method override can matter. Also set, even without rivals, if the route itself lists methods.
    have_methods: bool,
}

impl Rivals {
    fn add(&mut self, other: Self) {
        self.exist |= other.exist;
        self.have_capitals |= other.have_capitals;
        self.have_trailing_slash |= other.have_trailing_slash;
        self.have_methods |= other.have_methods;
    }
}

impl<T> Table<T> {
    /// Enables the check for path variants, in time that is linear in the number of routes.
    pub fn with_variants(mut self, document: &GatewayConfiguration, route_of: fn(&T) -> &Route) -> Self {
        for node in &mut self.nodes {
            for (segment, child) in &node.children {
                let lower = lowercase(segment);
                if *lower != **segment {
                    node.capitalized.entry(lower.into()).or_default().push(*child);
                }
            }
        }

        let by_route = document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Route));
        let by_route: FxHashSet<&str> = by_route.map(|quota| quota.name.as_str()).collect();
        for entry in &mut self.entries {
            let charges = &route_of(&entry.value).charges;
            entry.exposure.has_quota_by_route = charges.iter().any(|it| by_route.contains(it.quota.as_str()));
        }

        let upstreams = &document.upstreams;
        let numbers = service_numbers(upstreams);
        let behind_other_proxy = upstreams.len();
        for entry in &mut self.entries {
            let route = route_of(&entry.value);
            let names = route.upstreams();
            entry.exposure.services = names.filter_map(|name| numbers.get(name.as_str()).copied()).collect();
            if may_approve(route) {
                entry.exposure.services.push(behind_other_proxy);
            }
            entry.exposure.services.sort_unstable();
        }

        // The routes of a service are rivals unless they all have the same guards. A blocking route is a
        // rival of all routes.
        let mut blocking = Rivals::default();
        let mut by_service = vec![Rivals::default(); upstreams.len() + 1];
        let mut first_guards: Vec<Option<Guards<'_>>> = vec![None; upstreams.len() + 1];
        for entry in &self.entries {
            let route = route_of(&entry.value);
            let path = route.matches.path.text();
            let own = Rivals {
                exist: true,
                have_capitals: may_have_capitals(&decoded(path)),
                have_trailing_slash: path != "/" && path.ends_with('/'),
                have_methods: !route.matches.methods.is_empty(),
            };
            if guards::blocks_its_path(route) {
                blocking.add(own);
            }

            let guards = Guards::of(route);
            for &service in &entry.exposure.services {
                let exist = *first_guards[service].get_or_insert(guards) != guards;
                by_service[service].add(Rivals { exist, ..own });
            }
        }

        for entry in &mut self.entries {
            let lists_methods = !entry.matches().methods.is_empty();
            let Exposure { services, rivals, .. } = &mut entry.exposure;
            for &service in services.iter() {
                rivals.have_methods |= lists_methods;
                rivals.add(blocking);
                if by_service[service].exist {
                    rivals.add(by_service[service]);
                }
            }
        }

        let by_method = self.entries.iter().filter(|entry| entry.exposure.rivals.have_methods);
        self.routed_by_method = by_method.map(|entry| entry.name().clone()).collect();
        self
    }

    /// Whether a method override can take a request from this route, or get it rejected.
    pub fn routes_by_method(&self, route: &RouteName) -> bool {
        self.routed_by_method.contains(route)
    }

    /// The route that serves a request: `matched`, unless another reading belongs to a protected one.
    /// `has_claims` is as in [`Table::find`].
    #[inline]
    pub(crate) fn resolve_variant<'t>(
        &'t self,
        matched: Candidate<'t, T>,
        request: &MatchInput<'_>,
        spelled: Option<&NormalizedPath>,
        route_of: fn(&T) -> &Route,
        has_claims: &mut dyn FnMut(&Entry<T>) -> bool,
    ) -> Result<&'t Entry<T>, Ambiguity<'t, T>> {
        let rivals = matched.entry.exposure.rivals;
        let may_be_variant = rivals.exist
            && (rivals.have_capitals
                || rivals.have_trailing_slash
                || spelled.is_some()
                || matches!(request.path.as_bytes(), [_, .., b'/'])
                || may_have_capitals(request.path));
        let may_override = rivals.have_methods
            && (!request.form_methods.is_empty()
                || readings::may_override_method(request.headers, request.query));
        if !may_be_variant && !may_override {
            return Ok(matched.entry);
        }

        VariantSearch::new(self, matched, request, route_of, has_claims).resolve(spelled)
    }

    /// Like [`Table::descend`], for a path in lower case and routes in any case.
    fn descend_ignoring_case<'t>(
        &'t self,
        at: usize,
        rest: Option<&str>,
        visit: &mut impl FnMut(&'t Bucket),
    ) {
        let node = &self.nodes[at];
        node.below.visit(visit);
        let Some(rest) = rest else { return node.here.visit(visit) };

        let (segment, remainder) = super::split_segment(rest);
        let capitalized = node.capitalized.get(segment).into_iter().flatten();
        for child in node.children.get(segment).into_iter().chain(capitalized) {
            self.descend_ignoring_case(*child, remainder, visit);
        }
        if !segment.is_empty() {
            if let Some(child) = node.capture {
                self.descend_ignoring_case(child, remainder, visit);
            }
            node.beyond.visit(visit);
        }
    }
}

/// For the quota service, a successful `respond` is an approval. The proxy that has called then forwards the
/// request, possibly to the same upstream for all such routes.
fn may_approve(route: &Route) -> bool {
    matches!(&route.action, Action::Respond(respond) if respond.status < 300)
}

/// By the name of the upstream. One service often has several upstreams, for example with different timeouts.
pub(crate) fn service_numbers(upstreams: &[Upstream]) -> FxHashMap<&str, usize> {
    let mut by_endpoints = FxHashMap::default();
    let mut numbers = FxHashMap::default();
    for (index, upstream) in upstreams.iter().enumerate() {
        let set = upstream.endpoint_set.as_ref().map(|name| name.as_str());
        let mut addresses: Vec<_> = upstream.endpoints.iter().map(|it| (it.host.as_str(), it.port)).collect();
        addresses.sort_unstable();
        numbers.insert(upstream.name.as_str(), *by_endpoints.entry((set, addresses)).or_insert(index));
    }
    numbers
}

#[inline]
fn may_have_capitals(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii())
}

fn lowercase(text: &str) -> Cow<'_, str> {
    if may_have_capitals(text) { text.to_lowercase().into() } else { text.into() }
}

#[cfg(test)]
mod tests;
