//! Gives a route its profile, and the limits of its policy.
//!
//! The policy takes precedence, then the object's own annotations and fields, then `route_defaults`, and then
//! the profile.

use config::gateway::GatewayConfiguration;
use config::profile::Profile;
use config::route::Accept;
use serde_json::{Value, json};

use super::Builder;
use crate::policy::Policy;
use crate::rule::{Handling, RuleError};
use crate::validation::RouteTemplate;

/// With these, `//admin` or `/admin%2Fusers` would avoid a rule of an auth service for `/admin`.
const AMBIGUOUS_PATHS: [Accept; 4] =
    [Accept::EncodedSlashes, Accept::EmptySegments, Accept::EncodedBackslashes, Accept::EncodedControls];

impl Builder<'_> {
    /// The route and its upstreams, in the syntax of the configuration.
    pub(super) fn with_profile(&self, handling: &Handling, policy: Option<&Policy>) -> (Value, Value) {
        let mut route = handling.route.clone();
        let mut upstreams = handling.upstreams.clone();
        let forwards = route.get("upstream").or(route.get("split")).is_some();

        route["profile"] = json!(self.settings.profile);
        for (key, value) in policy.iter().flat_map(|policy| &policy.traffic) {
            let applies = match key.as_str() {
                "profile" | "accept" | "body_bytes_max" => true,
                // A rule sets it only to turn upgrades off for HTTP/2.
                "upgrades" => forwards && route.get(key).is_none(),
                _ => forwards,
            };
            if applies {
                route[key] = value.clone();
            }
        }

        if let Some(connections_max) = self.settings.connections_max {
            for upstream in each(&mut upstreams) {
                set_default(upstream, "connections_max", connections_max.into());
            }
        }

        if route["profile"] != json!(Profile::Transparent) {
            return (route, upstreams);
        }

        let mut excluded = Vec::from_iter(handling.drops_underscores.then_some(Accept::Underscores));
        if policy.is_some_and(Policy::has_auth_service) {
            excluded.extend(AMBIGUOUS_PATHS);
        }
        if !excluded.is_empty() {
            let defaults = self.base.route_defaults.as_ref().map(|it| it.accept.as_slice());
            narrow_accept(&mut route, defaults.unwrap_or_default(), &excluded);
        }
        (route, upstreams)
    }

    /// During an upgrade, one route with a newer key would make the cluster reject the routes of all
    /// namespaces.
    pub(super) fn check_protocol(&self, template: &RouteTemplate) -> Result<(), RuleError> {
        let Some(protocol) = self.observed.protocol.filter(|it| *it < state::PROTOCOL_MAX) else {
            return Ok(());
        };
        let document = GatewayConfiguration {
            routes: vec![template.route.clone()],
            upstreams: template.upstreams.iter().map(|(upstream, _)| upstream.clone()).collect(),
            ..GatewayConfiguration::default()
        };
        match document.keys_newer_than(protocol).first() {
            Some(key) => Err(RuleError::NewerKey(key)),
            None => Ok(()),
        }
    }
}

/// Spells out the profile's `accept` without `excluded`, unless the route or its defaults replace that list.
fn narrow_accept(route: &mut Value, defaults: &[Accept], excluded: &[Accept]) {
    let mut listed: Vec<Value> = match route.get("accept") {
        None => defaults.iter().map(|it| Value::from(it.as_str())).collect(),
        Some(Value::Array(words)) if words.is_empty() => return,
        Some(Value::Array(words)) => words.clone(),
        Some(word) => vec![word.clone()],
    };
    let in_profile = Accept::WORDS.into_iter().filter(|(_, accept)| accept.is_in_profile());
    if in_profile
        .clone()
        .any(|(word, accept)| defaults.contains(&accept) || listed.contains(&Value::from(word)))
    {
        return;
    }

    let others = in_profile.filter(|(_, accept)| !excluded.contains(accept));
    listed.extend(others.map(|(word, _)| Value::from(word)));
    route["accept"] = Value::Array(listed);
}

fn each(upstreams: &mut Value) -> impl Iterator<Item = &mut Value> {
    upstreams.as_object_mut().into_iter().flat_map(|by_name| by_name.values_mut())
}

fn set_default(section: &mut Value, key: &str, value: Value) {
    if section.get(key).is_none() {
        section[key] = value;
    }
}
