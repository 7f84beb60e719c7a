//! The protocol version of a configuration key: finds the keys in use that older nodes do not support.
//!
//! An older node would ignore such a key, and might admit a request that the key rejects. So the key's
//! declaration names the protocol version that introduced it (`.since(3)`), and the cluster rejects the key
//! until all members support that version. Keys of protocol 2 and earlier need no declaration, because nodes
//! that lack them cannot connect.

use std::collections::{BTreeMap, BTreeSet};

use crate::action::{Action, NewPath};
use crate::cors::Cors;
use crate::findings::Findings;
use crate::gateway::GatewayConfiguration;
use crate::ids::TenantId;
use crate::path::{Path, Template, has_trailing_slash};
use crate::period::{BillingAnchor, PeriodKind};
use crate::protocol::Feature;
use crate::quota::{OnQuorumLoss, Quota, Threshold};
use crate::route::{Accept, Route};
use crate::route_defaults::DefaultKey;

impl GatewayConfiguration {
    /// The keys in use that were introduced after `protocol`, sorted by name.
    pub fn keys_newer_than(&self, protocol: u16) -> Vec<&'static str> {
        let mut findings = Findings::default();
        self.check_values(&mut findings);
        // The top-level sections have no `.since`.
        let sections = [
            ("teams", !self.teams.is_empty()),
            ("models", !self.models.is_empty()),
            ("contracts", !self.contracts.is_empty()),
            ("error_responses", !self.error_responses.is_empty()),
            ("compression", self.compression.is_some()),
            ("rate_limit_headers", self.rate_limit_headers.is_some()),
        ];
        findings
            .versioned_keys
            .extend(sections.into_iter().filter_map(|(name, is_used)| is_used.then_some((name, 4))));
        let flagged = self.flags.iter().flat_map(|flag| &flag.tenants);
        if self.tenants.iter().map(|tenant| &tenant.id).chain(flagged).any(TenantId::is_extended) {
            findings.versioned_keys.insert((TenantId::EXTENDED, Feature::ExtendedTenantIds.since()));
        }
        for issuer in &self.issuers {
            let Some(login) = &issuer.login else { continue };
            if login.client_secret.is_none() {
                findings.versioned_keys.insert(("login without client_secret", 4));
            }
            // Older nodes validate ID tokens against `audiences`.
            if !issuer.audiences.contains(&login.client_id) {
                findings.versioned_keys.insert(("login.client_id outside audiences", 4));
            }
        }
        if !self.descriptors.is_empty() {
            findings.versioned_keys.insert(("descriptors", 7));
        }
        if !self.listeners.is_empty() {
            findings.versioned_keys.insert(("listeners", 8));
        }
        if self.upstreams.len() > 1_000 {
            findings.versioned_keys.insert(("more than 1,000 upstreams", 8));
        }
        if self.acme.is_some() {
            findings.versioned_keys.insert(("acme", 7));
        }
        if self.ip_restriction.is_some() {
            findings.versioned_keys.insert(("ip_restriction", 4));
        }
        if self.route_defaults.is_some() {
            findings.versioned_keys.insert(("route_defaults", 7));
        }
        if self.quorum_loss.is_some() {
            findings.versioned_keys.insert(("quorum_loss", 9));
        }
        // Older nodes know these keys, but not these values.
        if self.quotas.iter().any(|it| it.period.is_some() && it.on_quorum_loss == OnQuorumLoss::LocalShare) {
            findings.versioned_keys.insert(("local-share with a period", 9));
        }
        let accepted_by_default = self.route_defaults.iter().flat_map(|defaults| &defaults.accept);
        let mut accepted = self.routes.iter().flat_map(|route| &route.accept).chain(accepted_by_default);
        if accepted.clone().any(|it| matches!(it, Accept::OtherCase | Accept::TrailingSlash)) {
            findings.versioned_keys.insert(("accept with other-case or trailing-slash", 10));
        }
        if accepted.any(|it| {
            matches!(it, Accept::EncodedDots | Accept::EncodedBackslashes | Accept::EncodedControls)
        }) {
            findings.versioned_keys.insert(("accept with encoded dots, backslashes or controls", 9));
        }
        let mut ignored = self.routes.iter().flat_map(|route| &route.ignore_defaults);
        if ignored.clone().any(|key| matches!(key, DefaultKey::Require | DefaultKey::Values)) {
            findings.versioned_keys.insert(("ignore_defaults with require or values", 10));
        }
        if ignored.any(|key| matches!(key, DefaultKey::Profile | DefaultKey::RequestBuffering)) {
            findings.versioned_keys.insert(("ignore_defaults with profile or request_buffering", 9));
        }
        let mut copied =
            self.routes.iter().flat_map(|route| &route.forward_auth).flat_map(|it| &it.copy_headers);
        if copied.any(|name| name == "authorization") {
            findings.versioned_keys.insert(("authorization in copy_headers", 9));
        }
        if self.routes.iter().any(has_extended_template) {
            findings.versioned_keys.insert(("template with regex groups, partial segments or a query", 7));
        }
        if self.routes.iter().any(|route| route.matches.has_long_value()) {
            findings.versioned_keys.insert(("match value above 512 bytes", 8));
        }
        if self.routes.iter().any(has_path_with_trailing_slash) {
            findings.versioned_keys.insert(("path with a trailing slash", 4));
        }
        if self
            .routes
            .iter()
            .filter_map(|route| route.cors.as_deref())
            .chain(&self.cors)
            .any(Cors::has_app_origin)
        {
            findings.versioned_keys.insert(("origins with an app scheme", 4));
        }
        if self.quotas.iter().any(|quota| quota.period == Some(PeriodKind::Year)) {
            findings.versioned_keys.insert(("period: year", 6));
        }
        if self.quotas.iter().flat_map(|quota| &quota.notify_at).any(|share| *share > Threshold::WHOLE) {
            findings.versioned_keys.insert(("notify_at above 100%", 6));
        }
        if self.tenants.iter().filter_map(|tenant| tenant.billing_anchor).any(BillingAnchor::has_time) {
            findings.versioned_keys.insert(("billing_anchor with a time", 6));
        }
        if self.quotas.iter().any(Quota::is_fixed_window) {
            findings.versioned_keys.insert(("period with an address or a header in the key", 9));
        }
        let counted = self.quotas.iter().flat_map(|quota| &quota.key);
        let entries = self.descriptors.iter().flat_map(|rule| &rule.entries);
        if counted.chain(entries.flat_map(|entry| &entry.counts_as)).any(|part| part.value_name().is_some()) {
            findings.versioned_keys.insert(("key with a value", 10));
        }
        if self.quotas.iter().any(Quota::is_per_model) {
            findings.versioned_keys.insert(("key: model", 7));
        }
        if self.quotas.iter().any(|quota| quota.wait > Some(Quota::SHORT_WAIT_MAX)) {
            findings.versioned_keys.insert(("wait above 10s", 7));
        }
        if self.lifts_a_rate_limit() {
            findings.versioned_keys.insert(("unlimited for a rate limit", 6));
        }
        if self.routes.iter().flat_map(|route| &route.meter).any(|meter| meter.api.len() > 1) {
            findings.versioned_keys.insert(("meter.api with several APIs", 7));
        }
        if self.models.iter().any(|model| model.name.is_pattern()) {
            findings.versioned_keys.insert(("model name with *", 7));
        }
        let newer = findings.versioned_keys.into_iter().filter(|(_, since)| *since > protocol);
        let names: BTreeSet<&str> = newer.map(|(name, _)| name).collect();
        names.into_iter().collect()
    }

    fn lifts_a_rate_limit(&self) -> bool {
        let quotas: BTreeMap<_, _> = self.quotas.iter().map(|quota| (&quota.name, quota)).collect();
        let plans = self.plans.iter().flat_map(|plan| &plan.limits);
        let mut overrides = plans.chain(self.tenants.iter().flat_map(|tenant| &tenant.limits));
        overrides.any(|(name, limit)| quotas.get(name).is_some_and(|quota| quota.is_lifted_by(*limit)))
    }
}

fn new_path(route: &Route) -> Option<&NewPath> {
    match &route.action {
        Action::Redirect(redirect) => redirect.path.as_ref(),
        _ => route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()),
    }
}

/// Older nodes accept only the syntax of a match template, and only its captures.
fn has_extended_template(route: &Route) -> bool {
    let Some(NewPath::Template(new)) = new_path(route) else { return false };
    let (Path::Template(matched), Ok(new)) = (&route.matches.path, Template::parse(new.as_str())) else {
        return true;
    };
    new.segments().any(|segment| segment.name().is_some() && !matched.segments().any(|it| it == segment))
}

fn has_path_with_trailing_slash(route: &Route) -> bool {
    route.matches.path.has_trailing_slash()
        || new_path(route).is_some_and(|path| match path {
            NewPath::Path(text) | NewPath::Prefix(text) => has_trailing_slash(text),
            NewPath::Template(template) => has_trailing_slash(template.as_str()),
        })
}

#[cfg(test)]
mod tests {
    use crate::gateway;

    fn unknown_with(protocol: u16, route: &str) -> Vec<&'static str> {
        let text = format!(
            "upstreams: {{a: {{endpoints: \"http://127.0.0.1:1\"}}}}\nroutes: [{{name: r, upstream: a, access: public, {route}}}]"
        );
        gateway::parse(&text).expect("it is valid").value.keys_newer_than(protocol)
    }

    #[test]
    fn a_key_is_unknown_before_its_protocol() {
        let route = "match: {path: /}, objectives: {availability: 99%}";
        assert_eq!(unknown_with(2, route), ["slo"]);
        assert_eq!(unknown_with(3, route), [""; 0]);
    }

    #[test]
    fn a_section_is_unknown_before_its_protocol() {
        let teams =
            gateway::parse("{upstreams: {}, routes: [], teams: {pay: {}}}").expect("it is valid").value;
        assert_eq!((teams.keys_newer_than(3), teams.keys_newer_than(4)), (vec!["teams"], vec![]));
    }

    #[test]
    fn a_tenant_id_with_a_space_is_unknown_before_its_protocol() {
        let plan = "quotas: {q: {key: tenant, limit: 1/s}}, plans: {gold: {limits: {q: 2/s}}}";
        for section in ["tenants: {Acme Ltd: {plan: gold}}", "flags: {beta: {tenants: [Zoé]}}"] {
            let text = format!("{{upstreams: {{}}, routes: [], {plan}, {section}}}");
            let configuration = gateway::parse(&text).expect("it is valid").value;
            assert_eq!(configuration.keys_newer_than(3), [crate::ids::TenantId::EXTENDED]);
            assert_eq!(configuration.keys_newer_than(4), [""; 0]);
        }
    }

    #[test]
    fn a_name_that_the_user_chose_is_not_a_key() {
        for route in [
            "match: {path: /, query: {objectives: all}}",
            "match: {path: /, headers: {objectives: all}, cookies: {objectives: all}}",
            "match: {path: /}, headers: {request: {set: {objectives: all}}}",
        ] {
            assert_eq!(unknown_with(2, route), [""; 0], "{route}");
        }
    }

    #[test]
    fn a_value_is_unknown_before_its_protocol() {
        for route in [
            "match: {path: {exact: /a/}}",
            "match: {path: {template: '/{a}/'}}",
            "match: {path: /a}, rewrite: {path: /b/}",
            "match: {path: /}, cors: {origins: 'capacitor://localhost'}",
        ] {
            assert_eq!((unknown_with(3, route).len(), unknown_with(4, route).len()), (1, 0), "{route}");
        }
        let known = "match: {path: /a/}, rewrite: {path: /}, cors: {origins: ['*', 'https://a.example']}";
        assert_eq!(unknown_with(3, known), [""; 0]);
    }
}
