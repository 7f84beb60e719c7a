//! Warns of routes that decide by the client's address while their Service hides it.
//!
//! Unless a Service has `externalTrafficPolicy: Local`, kube-proxy gives each connection from outside the
//! address of a node. An allow list of `10.0.0.0/8` then admits the whole internet.

use config::quota::KeyPart;
use config::upstream::{Balance, HashBy};
use router::policy::expressions::Programs;

use super::Builder;
use crate::object::{Kind, ObjectKey};
use crate::validation::RouteTemplate;

impl Builder<'_> {
    pub(super) fn warn_of_hidden_address<'d>(
        &mut self,
        key: &ObjectKey,
        mut templates: impl Iterator<Item = &'d RouteTemplate>,
    ) {
        if !self.hides_client_address(key.kind) {
            return;
        }
        let Some(effect) = templates.find_map(|template| self.effect_of_hidden_address(template)) else {
            return;
        };
        let Some(object) = self.objects.get(key.kind, &key.namespace, &key.name) else { return };

        let message = format!(
            "The gateway's Service replaces the address of an external client with that of a node, so \
             {effect}. An operator can set the chart value `controller.service.externalTrafficPolicy: \
             Local`, or behind a proxy `node.http.proxy_protocol` or `node.http.trusted_proxies`."
        );
        self.warn(object, "ClientAddressHidden", message);
    }

    fn hides_client_address(&self, kind: Kind) -> bool {
        let settings = self.settings;
        let is_external = settings.service_type != "ClusterIP"
            || settings.service_spec.contains_key("externalIPs")
            || (kind == Kind::Ingress && !settings.ingress_service.external_ips.is_empty());
        let is_local = settings.service_spec.get("externalTrafficPolicy").is_some_and(|it| it == "Local");
        settings.uses_peer_address && is_external && !is_local
    }

    /// `None` if the route does not decide by the address.
    fn effect_of_hidden_address(&self, template: &RouteTemplate) -> Option<&'static str> {
        let route = &template.route;
        if route.ip_restriction.is_some() || !route.matches.sources.is_empty() {
            return Some("an IP list with the nodes' network matches every client, and any other list none");
        }
        if self.base.ip_restriction.is_some() {
            return Some("the gateway's top-level `ip_restriction` cannot tell clients apart");
        }
        if Programs::compile(route.expressions()).valid().any(|program| program.reads().address) {
            return Some("`request.address` cannot tell clients apart");
        }

        let shared = route.charges.iter().filter_map(|charge| self.base.quota(charge.quota.as_str()));
        if shared.chain(&template.quotas).flat_map(|quota| &quota.key).any(counts_by_address) {
            return Some("all clients share a limit by address");
        }
        let is_hashed = template.upstreams.iter().any(|(upstream, _)| hashes_address(&upstream.balance));
        is_hashed.then_some("a hash of the address neither spreads clients nor keeps them on one pod")
    }
}

fn counts_by_address(part: &KeyPart) -> bool {
    match part {
        KeyPart::Address => true,
        KeyPart::Header(name) => is_address_header(name),
        _ => false,
    }
}

fn hashes_address(balance: &Balance) -> bool {
    match balance {
        Balance::Hash(HashBy::Address) => true,
        Balance::Hash(HashBy::Header(name)) => is_address_header(name),
        _ => false,
    }
}

fn is_address_header(name: &str) -> bool {
    matches!(name, "x-real-ip" | "x-forwarded-for" | "forwarded")
}
