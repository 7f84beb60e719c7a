//! Keeps a team from undoing the header edits of `route_defaults`, and from choosing the key of a default
//! quota.
//!
//! Routes hold their effective edits, so one comparison covers `ignore_defaults`, `remove`, `set` and `add`.
//! A route may keep an exception that it already has, as long as it matches the same requests.

use config::gateway::GatewayConfiguration;
use config::headers::Headers;
use config::quota::KeyPart;
use config::route::Route;
use config::route_defaults::RouteDefaults;
use message::header_effect::{HeaderEffect, is_same_header};

use super::protections::predecessor;
use super::references::{destinations, identity_headers};
use super::{Scope, Split, Violation};

/// Checks the new and modified routes of a team.
pub fn check(scope: &Scope, before: &Split, changed: &[&Route]) -> Result<(), Violation> {
    let foreign = &before.foreign;
    let Some(defaults) = &foreign.route_defaults else { return Ok(()) };

    for &new in changed {
        let change = RouteChange { scope, foreign, defaults, old: predecessor(&before.routes, new), new };
        change.check_quota_keys()?;
        change.check_edits()?;
    }
    Ok(())
}

struct RouteChange<'a> {
    scope: &'a Scope,
    foreign: &'a GatewayConfiguration,
    defaults: &'a RouteDefaults,
    old: Option<&'a Route>,
    new: &'a Route,
}

impl RouteChange<'_> {
    fn check_quota_keys(&self) -> Result<(), Violation> {
        let scope = self.scope;
        for charge in self.defaults.charges.iter().filter(|charge| self.new.charges.contains(charge)) {
            if scope.owns(charge.quota.as_str()) || scope.grants.quotas.contains(&charge.quota) {
                continue;
            }
            let Some(quota) = self.foreign.quota(charge.quota.as_str()) else { continue };

            for part in &quota.key {
                if let KeyPart::Header(header) = part
                    && (self.changes_value(header) || self.introduces_identity_header(header))
                {
                    return Err(Violation::ChangesDefaultQuotaKey {
                        team: scope.team(),
                        route: self.new.name.clone(),
                        quota: charge.quota.clone(),
                        header: header.clone(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Ignores `remove`, because a quota still reads a header that is only removed.
    fn changes_value(&self, name: &str) -> bool {
        let values = HeaderEffect::on_request(&self.new.headers, name).values;
        self.forwards()
            && self
                .allowed_request_edits()
                .all(|edits| HeaderEffect::on_request(edits, name).values != values)
    }

    /// Whether the route fills the header from a source that neither its predecessor nor a foreign route
    /// uses.
    fn introduces_identity_header(&self, name: &str) -> bool {
        let known = || self.foreign.routes.iter().chain(self.old).flat_map(identity_headers);
        identity_headers(self.new)
            .any(|header| is_same_header(header.0, name) && known().all(|other| other != header))
    }

    fn check_edits(&self) -> Result<(), Violation> {
        let Headers { request, response } = &self.defaults.headers;
        let in_request = request.remove.iter().chain(request.set.keys()).chain(request.add.keys());
        let in_response = response.remove.iter().chain(response.set.keys()).chain(response.add.keys());
        let in_response = in_response.chain(response.always.keys());

        let mut overridden = in_request
            .filter(|name| self.overrides_request_header(name))
            .chain(in_response.filter(|name| self.overrides_response_header(name)));
        match overridden.find(|name| !self.scope.grants.headers.contains(name)) {
            Some(header) => Err(Violation::OverridesDefaultHeader {
                team: self.scope.team(),
                route: self.new.name.clone(),
                header: header.clone(),
            }),
            None => Ok(()),
        }
    }

    fn overrides_request_header(&self, name: &str) -> bool {
        if !self.forwards() {
            return false;
        }
        let effect = HeaderEffect::on_request(&self.new.headers, name);

        // A team may withhold a header from its own upstreams, such as an LLM provider.
        let is_withheld = effect.is_removed && effect.values.is_empty();
        if is_withheld && destinations(self.new, self.foreign).all(|it| self.scope.owns(it.as_str())) {
            return false;
        }
        self.allowed_request_edits().all(|edits| HeaderEffect::on_request(edits, name) != effect)
    }

    fn overrides_response_header(&self, name: &str) -> bool {
        let effect = HeaderEffect::on_response(&self.new.headers, name);
        HeaderEffect::on_response(&self.defaults.headers, name) != effect
            && self.old.is_none_or(|old| HeaderEffect::on_response(&old.headers, name) != effect)
    }

    /// The default edits, and those of the predecessor unless the route gains an upstream.
    fn allowed_request_edits(&self) -> impl Iterator<Item = &Headers> {
        let old = self.old.filter(|old| {
            let known = Vec::from_iter(destinations(old, self.foreign));
            old.upstreams().next().is_some()
                && destinations(self.new, self.foreign).all(|name| known.contains(&name))
        });
        std::iter::once(&self.defaults.headers).chain(old.map(|old| &old.headers))
    }

    /// Only a route with an upstream has request edits.
    fn forwards(&self) -> bool {
        self.new.upstreams().next().is_some()
    }
}
