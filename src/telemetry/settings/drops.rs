//! Names the settings that have removed or replaced a header. The values of headers are not recorded, except
//! for the protocol of an upgrade.

use api::monitoring::SettingEffect;
use config::route::{Accept, Route};
use config::upstream::Upstream;
use http::{HeaderMap, HeaderName};
use message::header_names::is_server_variable;
use message::header_set::HeaderSet;
use message::upgrade;
use router::RouteRule;

use super::{Context, Setting, list};

const NAMES_MAX: usize = 4;

/// What a route's `upgrades` and `accept` remove from a request, and what every route removes.
#[derive(Debug)]
pub struct Dropped {
    upgrade: Option<Box<str>>,
    /// The first names that an upstream could mistake for others.
    lookalikes: Vec<HeaderName>,
    /// The first CGI variables, such as `SCRIPT_NAME`, that the route neither sets nor removes itself.
    variables: Vec<HeaderName>,
}

impl Dropped {
    /// A request without such headers loses nothing.
    pub const CANDIDATES: HeaderSet = HeaderSet::UPGRADE.with(HeaderSet::LOOKALIKE);

    #[cold]
    pub fn of(rule: &RouteRule, headers: &HeaderMap) -> Option<Box<Self>> {
        if rule.upstreams.is_empty() {
            return None;
        }

        let upgrade = upgrade::not_permitted(headers, &rule.route).map(Box::from);
        let mut lookalikes = Vec::new();
        let mut variables = Vec::new();
        for name in headers.keys().filter(|name| rule.lookalikes.drops(name)) {
            let is_variable = is_server_variable(name);
            if is_variable && rule.edits.request.names().any(|edited| edited == name) {
                continue;
            }
            let names = if is_variable { &mut variables } else { &mut lookalikes };
            if names.len() < NAMES_MAX {
                names.push(name.clone());
            }
        }

        if upgrade.is_none() && lookalikes.is_empty() && variables.is_empty() {
            return None;
        }
        Some(Box::new(Self { upgrade, lookalikes, variables }))
    }

    /// Names the dropped CGI variables and the remedy. `None`: there are none.
    pub(crate) fn describe_variables(&self) -> Option<String> {
        if self.variables.is_empty() {
            return None;
        }
        Some(format!(
            "The gateway dropped the request headers {}, which a server may read as CGI variables. If the \
             upstream needs one, set it in the route's `headers.request.set`. Otherwise list it in \
             `headers.request.remove`.",
            list(&self.variables)
        ))
    }

    fn variable_effect(&self, route: &Route) -> Option<SettingEffect> {
        let effect = self.describe_variables()?;
        // Only the names, because a value may be a secret.
        let names = list(route.headers.request.set.keys());
        Some(Setting::of_route(route, "headers.request.set", names).note(effect))
    }

    pub(crate) fn has_upgrade(&self) -> bool {
        self.upgrade.is_some()
    }

    fn upgrade_effect(&self, route: &Route) -> Option<SettingEffect> {
        let protocol = self.upgrade.as_ref()?.to_ascii_lowercase();
        let cause = Setting::of_route(route, "upgrades", list(&route.upgrades)).cause(format!(
            "The gateway dropped `Upgrade: {protocol}`, so the upstream received a plain request."
        ));
        Some(cause.with_remedy(format!("Add `{protocol}` to the route's `upgrades`.")))
    }

    fn lookalike_effect(&self, rule: &RouteRule) -> Option<SettingEffect> {
        if self.lookalikes.is_empty() {
            return None;
        }

        let names = list(self.lookalikes.iter().map(|name| format!("{:.48}", name.as_str())));
        let has_underscore = self.lookalikes.iter().any(|name| name.as_str().contains('_'));
        let reason = if has_underscore && !rule.lookalikes.keeps_underscores {
            "Names with `_` need `underscores` in this list."
        } else {
            "They resemble headers that the gateway uses, so no value of this setting admits them."
        };
        let accepted = Accept::WORDS.into_iter().filter(|(_, accept)| rule.route.accepts(*accept));
        let setting = Setting::of_route(&rule.route, "accept", list(accepted.map(|(word, _)| word)));
        Some(setting.note(format!("The gateway dropped the request headers {names}. {reason}")))
    }
}

impl Context<'_> {
    pub(super) fn dropped(&self) -> Vec<SettingEffect> {
        let exchange = self.exchange;
        let Some(rule) = &exchange.rule else { return Vec::new() };
        let mut effects = Vec::new();

        if let Some(dropped) = &exchange.dropped
            && exchange.was_sent()
        {
            effects.extend(dropped.upgrade_effect(&rule.route));
            effects.extend(dropped.lookalike_effect(rule));
            effects.extend(dropped.variable_effect(&rule.route));
        }
        if exchange.present.has(HeaderSet::FORWARDING) && !exchange.arrival.caller.is_trusted {
            let setting = Setting::of_node("http.trusted_proxies", &self.node.trusted_proxies);
            effects.push(
                setting.note("The peer is not in this list, so the gateway dropped its forwarding headers."),
            );
        }
        effects.extend(self.foreign_origin(rule));

        if let Some(upstream) = self.upstream
            && exchange.rejection.is_none()
            && exchange.status >= 400
            && exchange.has_response()
        {
            effects.extend(self.routine_changes(&rule.route, upstream));
        }
        effects
    }

    fn foreign_origin(&self, rule: &RouteRule) -> Option<SettingEffect> {
        if rule.cors.as_ref()?.allows(self.exchange.origin.as_ref()?) {
            return None;
        }
        let setting =
            Setting::of_route(&rule.route, "cors.origins", list(&rule.route.cors.as_ref()?.origins));
        Some(setting.note("The request's `Origin` is not in this list, so the response has no CORS headers."))
    }

    /// What the route does to every request, as far as it could explain the upstream's error.
    fn routine_changes(&self, route: &Route, upstream: &Upstream) -> Vec<SettingEffect> {
        let status = self.exchange.status;
        let mut effects = Vec::new();

        let rewrites_host = route.rewrite.as_ref().is_some_and(|rewrite| rewrite.host.is_some());
        if matches!(status, 400 | 403 | 421) && !self.profile.preserves_host(upstream) && !rewrites_host {
            let setting = Setting::of_upstream(upstream, "preserve_host", false);
            effects.push(setting.note(
                "The upstream received its own address as `Host`. That can fail a check of the host, the \
                 origin or a signature.",
            ));
        }
        if matches!(status, 401 | 403)
            && route.access.credentials().is_some_and(|access| !access.forward_credential)
        {
            let setting = Setting::of_route(route, "access.forward_credential", false);
            effects.push(setting.note("The upstream did not receive the client's credential."));
        }

        for (message, names) in
            [("request", &route.headers.request.remove), ("response", &route.headers.response.remove)]
        {
            if !names.is_empty() {
                let setting = Setting::of_route(route, &format!("headers.{message}.remove"), list(names));
                effects.push(setting.note(format!("The route removes these headers from every {message}.")));
            }
        }
        effects
    }
}
