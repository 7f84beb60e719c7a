//! Incremental compilation: finds the compiled routes of the previous revision whose inputs are unchanged.
//!
//! Besides saving time, this lets all WebSockets of a route share one compiled form across revisions, and
//! keeps the route's cached forward auth decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::AccessRule;
use config::gateway::GatewayConfiguration;
use config::ids::{ListenerName, RouteName, UpstreamName};
use config::route::Route;

use super::{Compiler, Published};
use crate::policy::trusted_headers::TrustedHeaders;
use crate::rule::RouteRule;

/// The previous revision, if the inputs that all routes share are unchanged.
pub(super) struct Reusable<'a> {
    last: &'a Published,
    compiler: &'a Compiler<'a>,
    routes: BTreeMap<&'a RouteName, (&'a Route, &'a Arc<RouteRule>)>,
    trusted: TrustedHeaders<'a>,
}

impl<'a> Reusable<'a> {
    pub(super) fn of(last: &'a Published, compiler: &'a Compiler<'a>) -> Option<Self> {
        let before = &*last.source.document;
        // The baseline of a canary is older, and its requests must be recorded with its own revision.
        let is_reusable = last.revision < compiler.source.revision
            && last.source.secret == compiler.source.secret
            && last.header_names == compiler.header_names
            && has_same_shared_sections(before, &compiler.source.document);
        is_reusable.then(|| Self {
            last,
            compiler,
            routes: before.routes.iter().zip(&last.rules).map(|pair| (&pair.0.name, pair)).collect(),
            trusted: TrustedHeaders::of(before, compiler.programs),
        })
    }

    /// The compiled form of `route`, if compiling it again would have the same result.
    pub(super) fn rule(&self, route: &Route) -> Option<Arc<RouteRule>> {
        let &(before, rule) = self.routes.get(&route.name)?;
        let has_same_keys = match &rule.access {
            AccessRule::Public => true,
            AccessRule::Credential(access) => Arc::ptr_eq(&access.verifiers, self.compiler.verifiers),
            // Its problem must be reported again.
            AccessRule::Closed => false,
        };
        let reads_whole_configuration =
            rule.contract.is_some() || rule.usage.is_some() || rule.meter.is_some();
        let mirror = route.mirror.iter().map(|mirror| &mirror.upstream);
        let services = rule.auth_services().map(|service| &service.upstream.name);
        let serves_hits_for = self.compiler.source.document.serves_hits_for(route);
        let has_same_cache = rule.purged_upstreams == self.compiler.cached_services.purged_through(route)
            && rule.cache.as_ref().is_none_or(|cache| cache.serves_hits_for == serves_hits_for);
        let is_unchanged = has_same_keys
            && has_same_cache
            && !reads_whole_configuration
            && before == route
            && route.upstreams().chain(mirror).chain(services).all(|name| self.has_same_upstream(name))
            && route.matches.listeners.iter().all(|name| self.has_same_kind_of_listener(name));
        is_unchanged.then(|| Arc::clone(rule))
    }

    fn has_same_upstream(&self, name: &UpstreamName) -> bool {
        self.last.upstreams.get(name).map(Arc::as_ptr) == self.compiler.upstreams.get(name).map(Arc::as_ptr)
            && self.trusted.is_same_for(&self.compiler.trusted, name)
    }

    /// A route depends on whether the configuration or the node file defines its listener, but not on the
    /// listener's settings.
    fn has_same_kind_of_listener(&self, name: &ListenerName) -> bool {
        let defines = |document: &GatewayConfiguration| {
            document.listeners.binary_search_by(|it| it.name.cmp(name)).is_ok()
        };
        defines(&self.last.source.document) == defines(&self.compiler.source.document)
    }
}

/// Names every section, so that a new one cannot be overlooked.
fn has_same_shared_sections(before: &GatewayConfiguration, after: &GatewayConfiguration) -> bool {
    let GatewayConfiguration {
        quotas,
        plans,
        tenants,
        flags,
        error_responses,
        route_defaults,
        cors,
        ip_restriction,
        compression,
        rate_limit_headers,
        // Compared for each route.
        routes: _,
        upstreams: _,
        issuers: _,
        listeners: _,
        quorum_loss: _,
        // No reusable route reads these.
        tcp_routes: _,
        models: _,
        contracts: _,
        descriptors: _,
        teams: _,
        acme: _,
    } = before;

    *quotas == after.quotas
        && *plans == after.plans
        && *tenants == after.tenants
        && *flags == after.flags
        && *error_responses == after.error_responses
        && *route_defaults == after.route_defaults
        && *cors == after.cors
        && *ip_restriction == after.ip_restriction
        && *compression == after.compression
        && *rate_limit_headers == after.rate_limit_headers
}

#[cfg(test)]
mod tests;
