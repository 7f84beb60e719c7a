//! The plugin rate-limiting.
//!
//! Kong counts in fixed windows, which calendar quotas reproduce. They have no seconds. There a token bucket
//! has the same sustained rate and burst.

use serde_json::{Value, json};

use super::entities::{Plugin, Scope};
use super::{Converter, Draft};
use crate::output::push;
use crate::source::{Item, Result};

const PERIODS: [&str; 6] = ["second", "minute", "hour", "day", "month", "year"];
const KEYS: &str = "second minute hour day month year limit_by header_name path hide_client_headers \
    error_code error_message policy fault_tolerant sync_rate redis redis_host redis_port redis_username \
    redis_password redis_database redis_timeout redis_ssl redis_ssl_verify redis_server_name";
const HEADERS_WARNING: &str = "Clients no longer receive Kong's rate limit headers, \
    such as `RateLimit-Remaining` and `X-RateLimit-Remaining-Minute`. \
    Change clients that read them to `RateLimit` or `X-RateLimit-Remaining`.";

/// Whether Kong knows the consumer of a route's requests. If not, it counts them by address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Identification {
    /// By key-auth or jwt.
    Converted,
    /// By a plugin that is not converted, such as openid-connect. The route is closed.
    Possible,
    Absent,
}

impl<'a> Converter<'a> {
    /// Adds the limit for all clients, and those of single consumers. The route's `access` must be set.
    pub(super) fn add_limits(
        &mut self,
        route: usize,
        plugins: &[&Plugin<'a>],
        consumers: Identification,
        draft: &mut Draft,
    ) -> Result<()> {
        let general = plugins.iter().find(|plugin| plugin.scope.consumer.is_none());
        let tenant_quotas = match general {
            Some(plugin) => self.add_general_limit(route, plugin, consumers, draft)?,
            None => Vec::new(),
        };

        for plugin in plugins {
            let Some(consumer) = plugin.scope.consumer else { continue };
            if consumers == Identification::Possible && self.consumers[consumer].tenants.is_empty() {
                self.warn(
                    &plugin.item,
                    "This limit is left out, because no credential of its consumer is converted. \
                     Set it for the consumer's tenant under `tenants`.",
                );
                continue;
            }
            self.add_consumer_limit(consumer, plugin, draft)?;

            // In Kong, a consumer's limit replaces the general one. Only a quota by tenant can be lifted.
            let is_lifted = general.is_none_or(|general| {
                !tenant_quotas.is_empty() && self.overrides(plugin.scope, general.scope)
            });
            if is_lifted {
                for quota in &tenant_quotas {
                    self.set_limit(consumer, quota, &json!("unlimited"));
                }
            } else {
                self.warn(
                    &plugin.item,
                    "This limit applies in addition to the route's other limits, not instead of them.",
                );
            }
        }
        Ok(())
    }

    /// Whether a consumer's plugin takes precedence wherever the general one applies.
    pub(super) fn overrides(&self, own: Scope, general: Scope) -> bool {
        let service = general.service.or_else(|| self.entities.route_services[general.route?]);
        match (own.route, own.service) {
            (None, None) => general.route.is_none() || general.service.is_none(),
            (None, own) => own == service,
            (own, _) => own == general.route,
        }
    }

    /// Returns the quotas that count by tenant.
    fn add_general_limit(
        &mut self,
        route: usize,
        plugin: &Plugin<'a>,
        consumers: Identification,
        draft: &mut Draft,
    ) -> Result<Vec<String>> {
        let config = plugin.item.get("config");
        let is_public = consumers == Identification::Absent;
        let limit_by = config.get("limit_by");

        let mut owner = self.scope_name(plugin.scope)?.to_owned();
        let in_kong = limit_by.text()?.unwrap_or("consumer");
        let counted_by = match in_kong {
            "consumer" if !is_public => "tenant",
            "credential" if !is_public => "client",
            "consumer" | "credential" | "ip" => "address",
            "header" => "header",
            "service" => {
                // Services without a name must not share a quota.
                if plugin.scope.route.is_none()
                    && let Some(service) = self.entities.route_services[route]
                {
                    let name = self.entities.services.name(service)?;
                    owner = name.map_or_else(|| format!("service-{}", service + 1), str::to_owned);
                }
                "all"
            }
            _ => {
                draft.block(&limit_by, "A quota cannot count by this.");
                return Ok(Vec::new());
            }
        };

        if matches!(in_kong, "consumer" | "credential") {
            self.warn_of_unknown_consumers(&limit_by, counted_by, consumers);
        }

        let key = if counted_by == "header" {
            self.warn(
                &limit_by,
                "Requests without the header share one limit, whereas Kong counts them by address. \
                 If clients omit it, add a route for them with a quota by `address`.",
            );
            json!({"header": config.get("header_name").required_text()?})
        } else {
            json!(counted_by)
        };

        if counted_by == "tenant" {
            for consumer in 0..self.consumers.len() {
                self.require_one_counter(consumer, plugin, draft);
            }
        } else if !is_public && counted_by != "client" && config.get("second").count()?.is_some() {
            self.warn(&limit_by, "The limit per second also counts requests with an invalid credential.");
        }

        let mut quotas = Vec::new();
        for (period, mut quota) in self.limits(plugin, draft)? {
            if matches!(counted_by, "address" | "header") && matches!(period, "month" | "year") {
                self.warn(
                    &config.get(period),
                    format!(
                        "After about a million different values, new ones get 429 until the {period} ends."
                    ),
                );
            }
            quota["key"] = key.clone();
            let name = self.define(
                "quotas",
                plugin.index,
                &format!("{owner}-{counted_by}-{period}"),
                &config,
                quota,
            );
            let charged = charge(name, draft);
            if counted_by == "tenant" {
                quotas.extend(charged);
            }
        }

        let is_hidden = config.get("hide_client_headers").flag_or(false)?;
        draft.route["rate_limit_headers"] =
            if is_hidden { json!({"ratelimit": false}) } else { json!({"x_ratelimit": true}) };
        Ok(quotas)
    }

    fn warn_of_unknown_consumers(&mut self, limit_by: &Item<'a>, key: &str, consumers: Identification) {
        let message = match consumers {
            Identification::Converted => return,
            Identification::Possible => format!(
                "This limit has `key: {key}`, because a plugin that is not converted may authenticate. Give \
                 its routes an `access` with credentials or, if they are public, write `key: address`."
            ),
            Identification::Absent => {
                "On routes without authentication, this limit counts by address, as it does in Kong."
                    .to_owned()
            }
        };
        self.warn(limit_by, message);
    }

    /// All consumers' plugins for one route or service share a quota, which does not limit the other tenants.
    fn add_consumer_limit(&mut self, consumer: usize, plugin: &Plugin<'a>, draft: &mut Draft) -> Result<()> {
        let config = plugin.item.get("config");
        if config.get("limit_by").text()?.is_some_and(|by| by != "consumer") {
            self.warn(&config.get("limit_by"), "All requests of the consumer are counted together.");
        }
        self.require_one_counter(consumer, plugin, draft);

        let owner = self.scope_name(plugin.scope)?;
        // The first plugin of this route or service identifies the shared quota.
        let place = |scope: Scope| (scope.route, scope.service);
        let first = self.entities.plugins.iter().find(|other| place(other.scope) == place(plugin.scope));
        let first = first.unwrap_or(plugin).index;

        for (period, own) in self.limits(plugin, draft)? {
            let limit = if own["period"].is_null() { "1000000/s" } else { "unlimited" };
            let quota = json!({"key": "tenant", "limit": limit, "period": own["period"]});
            let name = self.define("quotas", first, &format!("{owner}-consumers-{period}"), &config, quota);
            let Some(name) = charge(name, draft) else { continue };

            if !own["on_quorum_loss"].is_null() {
                self.document["quotas"][&name]["on_quorum_loss"] = own["on_quorum_loss"].clone();
            }
            self.set_limit(consumer, &name, &own["limit"]);
        }
        Ok(())
    }

    /// Closes a JWT route on which a consumer would get a limit once more.
    fn require_one_counter(&self, consumer: usize, plugin: &Plugin<'_>, draft: &mut Draft) {
        let Some(accepted) = draft.route["access"]["issuers"].as_array() else { return };
        let own = &self.consumers[consumer];
        let counters = if plugin.scope.route.is_some() { own.issuers.len() } else { own.tenants.len() };
        if counters > 1 && own.issuers.iter().any(|issuer| accepted.contains(&json!(issuer))) {
            draft.block(
                &self.entities.consumers.items[consumer],
                "Each JWT credential of this consumer would get a rate limit of its own.",
            );
        }
    }

    /// The `limit` and `period` of a quota for each of the plugin's periods.
    pub(super) fn limits(
        &mut self,
        plugin: &Plugin<'a>,
        draft: &mut Draft,
    ) -> Result<Vec<(&'static str, Value)>> {
        let config = plugin.item.get("config");
        draft.block_others(&config, KEYS)?;
        for (key, default) in [("error_code", "429"), ("error_message", "API rate limit exceeded")] {
            if config.get(key).text()?.is_some_and(|value| value != default) {
                self.warn(
                    &config.get(key),
                    "A denial is a 429 with a problem document. `error_responses` can change its body.",
                );
            }
        }

        let has_headers = !config.get("hide_client_headers").flag_or(false)?;
        if has_headers && !self.warnings.iter().any(|note| note.message == HEADERS_WARNING) {
            self.warn(&plugin.item, HEADERS_WARNING);
        }

        // The policy `local`, Kong's default, has no store that could fail.
        let has_store = config.get("policy").text()?.is_some_and(|policy| policy != "local");
        let is_fault_tolerant = config.get("fault_tolerant").flag_or(true)? || !has_store;
        if is_fault_tolerant {
            // Kong serves for as long as its store is down, and this is our longest time.
            self.document["quorum_loss"] = json!({"serve_for": "24h", "rate_limits": "whole"});
        }

        let mut limits = Vec::new();
        for period in PERIODS {
            let item = config.get(period);
            let Some(count) = item.count()? else { continue };
            let mut quota = if period == "second" {
                json!({"limit": format!("{count}/s")})
            } else {
                // Kong also counts the requests that fail.
                draft.route["refund_on"] = json!([]);
                json!({"limit": count, "period": period})
            };
            if !is_fault_tolerant {
                quota["on_quorum_loss"] = json!("deny");
            }
            limits.push((period, quota));
        }
        if limits.is_empty() {
            draft.block(&config, "The plugin has no limit.");
        }
        Ok(limits)
    }

    fn set_limit(&mut self, consumer: usize, quota: &str, limit: &Value) {
        for tenant in &self.consumers[consumer].tenants {
            self.document["tenants"][*tenant]["limits"][quota] = limit.clone();
        }
    }

    pub(super) fn scope_name(&self, scope: Scope) -> Result<&'a str> {
        Ok(match (scope.route, scope.service) {
            (Some(route), _) => self.entities.routes.name(route)?.unwrap_or("route"),
            (None, Some(service)) => self.entities.services.name(service)?.unwrap_or("service"),
            (None, None) => "global",
        })
    }
}

fn charge(quota: Result<String>, draft: &mut Draft) -> Option<String> {
    let name = draft.or_block(quota)?;
    let quotas = &mut draft.route["quotas"];
    if !quotas.as_array().is_some_and(|quotas| quotas.contains(&json!(name))) {
        push(quotas, json!(name));
    }
    Some(name)
}
