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
use crate::upstream::Protocol;

impl GatewayConfiguration {
    /// The keys in use that were introduced after `protocol`, sorted by name.
    pub fn keys_newer_than(&self, protocol: u16) -> Vec<&'static str> {
        let mut findings = Findings::default();
        self.check_values(&mut findings);
        self.record_section_features(&mut findings);

        // Older nodes know the keys that these read, but not all of their values.
        self.record_tenant_features(&mut findings);
        self.record_login_features(&mut findings);
        self.record_path_features(&mut findings);
        self.record_route_features(&mut findings);
        self.record_header_rule_features(&mut findings);
        self.record_quota_features(&mut findings);
        self.record_llm_features(&mut findings);

        let newer = findings.versioned_keys.into_iter().filter(|(_, since)| *since > protocol);
        let names: BTreeSet<&str> = newer.map(|(name, _)| name).collect();
        names.into_iter().collect()
    }

    /// The top-level sections have no `.since`.
    fn record_section_features(&self, findings: &mut Findings<'_>) {
        let sections = [
            ("teams", Feature::Teams, !self.teams.is_empty()),
            ("models", Feature::LlmMeters, !self.models.is_empty()),
            ("contracts", Feature::Contracts, !self.contracts.is_empty()),
            ("error_responses", Feature::ResponsePolicies, !self.error_responses.is_empty()),
            ("compression", Feature::ResponsePolicies, self.compression.is_some()),
            ("rate_limit_headers", Feature::ResponsePolicies, self.rate_limit_headers.is_some()),
            ("descriptors", Feature::Descriptors, !self.descriptors.is_empty()),
            ("listeners", Feature::Listeners, !self.listeners.is_empty()),
            ("tcp_routes", Feature::TcpRoutes, !self.tcp_routes.is_empty()),
            (
                "protocol: tcp",
                Feature::TcpRoutes,
                self.upstreams.iter().any(|it| it.protocol == Protocol::Tcp),
            ),
            ("more than 1,000 upstreams", Feature::LargeConfigurations, self.upstreams.len() > 1_000),
            ("acme", Feature::Certificates, self.acme.is_some()),
            ("ip_restriction", Feature::IpRestrictions, self.ip_restriction.is_some()),
            ("route_defaults", Feature::RouteDefaults, self.route_defaults.is_some()),
            ("quorum_loss", Feature::QuorumLossPolicy, self.quorum_loss.is_some()),
        ];
        for (name, feature, is_used) in sections {
            if is_used {
                findings.needs_feature(name, feature);
            }
        }
    }

    fn record_tenant_features(&self, findings: &mut Findings<'_>) {
        let flagged = self.flags.iter().flat_map(|flag| &flag.tenants);
        if self.tenants.iter().map(|tenant| &tenant.id).chain(flagged).any(TenantId::is_extended) {
            findings.needs_feature(TenantId::EXTENDED, Feature::ExtendedTenantIds);
        }
        if self.tenants.iter().filter_map(|tenant| tenant.billing_anchor).any(BillingAnchor::has_time) {
            findings.needs_feature("billing_anchor with a time", Feature::Billing);
        }
    }

    fn record_login_features(&self, findings: &mut Findings<'_>) {
        for issuer in &self.issuers {
            let Some(login) = &issuer.login else { continue };
            if login.client_secret.is_none() {
                findings.needs_feature("login without client_secret", Feature::LoginClients);
            }
            // Older nodes validate ID tokens against `audiences`.
            if !issuer.audiences.contains(&login.client_id) {
                findings.needs_feature("login.client_id outside audiences", Feature::LoginClients);
            }
        }
    }

    fn record_path_features(&self, findings: &mut Findings<'_>) {
        let accepted_by_default = self.route_defaults.iter().flat_map(|defaults| &defaults.accept);
        let mut accepted = self.routes.iter().flat_map(|route| &route.accept).chain(accepted_by_default);
        if accepted.clone().any(|form| matches!(form, Accept::OtherCase | Accept::TrailingSlash)) {
            findings.needs_feature("accept with other-case or trailing-slash", Feature::PathVariants);
        }
        if accepted.any(|form| {
            matches!(form, Accept::EncodedDots | Accept::EncodedBackslashes | Accept::EncodedControls)
        }) {
            findings
                .needs_feature("accept with encoded dots, backslashes or controls", Feature::EncodedPaths);
        }

        if self.routes.iter().any(has_extended_template) {
            findings.needs_feature(
                "template with regex groups, partial segments or a query",
                Feature::ExtendedPathTemplates,
            );
        }
        if self.routes.iter().any(has_path_with_trailing_slash) {
            findings.needs_feature("path with a trailing slash", Feature::TrailingSlashes);
        }
    }

    fn record_route_features(&self, findings: &mut Findings<'_>) {
        let mut ignored = self.routes.iter().flat_map(|route| &route.ignore_defaults);
        if ignored.clone().any(|key| matches!(key, DefaultKey::Require | DefaultKey::Values)) {
            findings.needs_feature("ignore_defaults with require or values", Feature::Expressions);
        }
        if ignored.any(|key| matches!(key, DefaultKey::Profile | DefaultKey::RequestBuffering)) {
            findings.needs_feature("ignore_defaults with profile or request_buffering", Feature::Profiles);
        }

        let services = self.routes.iter().flat_map(|route| &route.forward_auth);
        if services.clone().flat_map(|service| &service.copy_headers).any(|name| name == "authorization") {
            findings.needs_feature("authorization in copy_headers", Feature::CopiedAuthorization);
        }
        let of_issuers = self.issuers.iter().flat_map(|issuer| &issuer.service);
        for service in services.chain(of_issuers) {
            if service.ext_authz_prefix().is_some() {
                findings.needs_feature("{path} in the path of an auth service", Feature::HttpExtAuthz);
            }
            if service.templates().next().is_some() {
                findings.needs_feature("template in the headers of an auth service", Feature::HeaderRules);
            }
        }

        if self.routes.iter().any(|route| route.matches.has_long_value()) {
            findings.needs_feature("match value above 512 bytes", Feature::LargeConfigurations);
        }

        let route_cors = self.routes.iter().filter_map(|route| route.cors.as_deref());
        if route_cors.chain(&self.cors).any(Cors::has_app_origin) {
            findings.needs_feature("origins with an app scheme", Feature::AppOrigins);
        }
    }

    fn record_header_rule_features(&self, findings: &mut Findings<'_>) {
        let is_ordered =
            |route: &Route| route.matches.listeners.iter().any(|name| self.listener(name.as_str()).is_some());
        let unordered = self.routes.iter().filter(|route| !is_ordered(route)).map(|route| &route.headers);
        let mut headers = unordered.chain(self.route_defaults.iter().map(|defaults| &defaults.headers));
        if headers.any(|headers| headers.request.set.contains_key("authorization")) {
            findings.needs_feature("authorization from a template", Feature::HeaderRules);
        }

        // Older nodes cannot compile such an expression, and would close its route.
        for (_, source) in self.expressions() {
            if let Some(name) = source.name_since_header_rules() {
                findings.needs_feature(name, Feature::HeaderRules);
            }
        }
    }

    fn record_quota_features(&self, findings: &mut Findings<'_>) {
        for quota in &self.quotas {
            if quota.period.is_some() && quota.on_quorum_loss == OnQuorumLoss::LocalShare {
                findings.needs_feature("local-share with a period", Feature::AccountLocalShares);
            }
            if quota.period == Some(PeriodKind::Year) {
                findings.needs_feature("period: year", Feature::Billing);
            }
            if quota.notify_at.iter().any(|share| *share > Threshold::WHOLE) {
                findings.needs_feature("notify_at above 100%", Feature::Billing);
            }
            if quota.is_fixed_window() {
                findings
                    .needs_feature("period with an address or a header in the key", Feature::FixedWindows);
            }
            if quota.wait > Some(Quota::SHORT_WAIT_MAX) {
                findings.needs_feature("wait above 10s", Feature::LongWaits);
            }
        }

        let counted = self.quotas.iter().flat_map(|quota| &quota.key);
        let entries = self.descriptors.iter().flat_map(|rule| &rule.entries);
        if counted.chain(entries.flat_map(|entry| &entry.counts_as)).any(|part| part.value_name().is_some()) {
            findings.needs_feature("key with a value", Feature::Expressions);
        }

        if self.lifts_a_rate_limit() {
            findings.needs_feature("unlimited for a rate limit", Feature::Billing);
        }
    }

    fn record_llm_features(&self, findings: &mut Findings<'_>) {
        if self.quotas.iter().any(Quota::is_per_model) {
            findings.needs_feature("key: model", Feature::LlmRouting);
        }
        if self.routes.iter().flat_map(|route| &route.meter).any(|meter| meter.api.len() > 1) {
            findings.needs_feature("meter.api with several APIs", Feature::LlmRouting);
        }
        if self.models.iter().any(|model| model.name.is_pattern()) {
            findings.needs_feature("model name with *", Feature::LlmRouting);
        }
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
    new.segments().any(|segment| segment.name().is_some() && !matched.segments().any(|own| own == segment))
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
            "upstreams: {{a: {{endpoints: \"http://127.0.0.1:1\"}}}}\n\
             routes: [{{name: r, upstream: a, access: public, {route}}}]"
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
