//! Names the settings that made the gateway reject a request, abort its response or drop a part of it. Pure.
//!
//! The pipeline only records facts, such as the length of the timeout that expired. They become keys and
//! values when a record is stored, so a request without a record pays nothing. The values are those of the
//! request's revision.

mod drops;
mod grpc_web;
mod limits;
mod policies;

use std::fmt::Display;

use api::monitoring::SettingEffect;
use config::node::{Limits, NodeFile};
use config::profile::Profile;
use config::route::Route;
use config::upstream::Upstream;
use message::rejection::Rejection;
use router::charging::tenant_cache::TenantCache;
use router::policy::forward_auth::ForwardAuthRule;

pub use self::drops::Dropped;
pub use self::limits::Stall;
use crate::exchange::Exchange;

/// A list or a section may be as long as the configuration.
const VALUE_CHARS_MAX: usize = 300;

/// The settings of the node file that affect requests.
#[derive(Debug, Default)]
pub struct NodeSettings {
    limits: Limits,
    /// As YAML.
    trusted_proxies: String,
}

impl NodeSettings {
    pub fn of(file: &NodeFile) -> Self {
        Self { limits: file.limits.clone(), trusted_proxies: list(&file.http.trusted_proxies) }
    }
}

/// The causes of a failure, and then what was dropped.
pub(crate) fn effects(exchange: &Exchange, node: &NodeSettings, tenants: &TenantCache) -> Vec<SettingEffect> {
    let rule = exchange.rule.as_deref();
    let context = Context {
        exchange,
        node,
        profile: rule.map_or(Profile::Strict, |rule| rule.route.effective_profile()),
        route: rule.map(|rule| &rule.route),
        upstream: rule.zip(exchange.upstream_index).map(|(rule, index)| &*rule.upstreams[index]),
    };

    let mut effects = match &exchange.rejection {
        Some(rejection) => context.rejected(rejection),
        None => context.aborted(),
    };
    if exchange.rejection.as_ref().is_some_and(Rejection::is_over_limit)
        && let Some(plan) = exchange.tenant().and_then(|tenant| tenants.plan(tenant))
    {
        for cause in &mut effects {
            cause.effect = format!("{} The tenant's plan is `{plan}`.", cause.effect);
        }
    }

    effects.extend(context.cache_hit());
    effects.extend(context.untranslated_grpc_web());
    effects.extend(context.dropped());

    if exchange.tcp.is_some() {
        for effect in effects.iter_mut().filter(|effect| effect.key.starts_with("routes.")) {
            effect.key.insert_str(0, "tcp_");
        }
    }
    effects
}

struct Context<'e> {
    exchange: &'e Exchange,
    node: &'e NodeSettings,
    profile: Profile,
    route: Option<&'e Route>,
    upstream: Option<&'e Upstream>,
}

impl Context<'_> {
    /// The match is exhaustive, so that a new kind of rejection cannot be left without its setting by
    /// accident.
    fn rejected(&self, rejection: &Rejection) -> Vec<SettingEffect> {
        let cause = match rejection {
            Rejection::Fallback { why, .. } => return self.rejected(why),
            Rejection::BodyTooSlow => return self.slow_request_body(),
            Rejection::OverQuota { violated, .. } => {
                return violated.iter().map(policies::rate_limit).collect();
            }
            Rejection::QuotaUndecided { quotas, .. } => {
                return quotas
                    .iter()
                    .flat_map(|quota| {
                        policies::undecided(quota.name.as_str(), quota.wait, Some(quota.on_quorum_loss))
                    })
                    .collect();
            }
            Rejection::Account(rejection) => return policies::accounts(rejection),

            Rejection::TooManyHeaders { fields_max } => Some(
                Setting::of_node("limits.headers_max", fields_max).exceeded("The request has more headers."),
            ),
            Rejection::BodyTooLarge { bytes_max } => self.large_request_body(*bytes_max),
            Rejection::UpstreamSlow { waited, .. } => self.response_timeout(*waited),
            Rejection::UpstreamFull { limit, .. } => self.upstream_limit(*limit),
            Rejection::UpstreamUnreachable { limit, .. } | Rejection::UpstreamBroken { limit, .. } => {
                limit.and_then(|limit| self.upstream_limit(limit))
            }
            Rejection::ForwardAuthTimeout { service } => self.forward_auth_timeout(*service),
            Rejection::QuotasFull => return self.quota_capacity(),

            Rejection::RouteMismatch(mismatch) => Some(policies::route_mismatch(mismatch)),
            Rejection::AddressDenied { list } => self.address_list(list),
            Rejection::UnlistedProxy => {
                let proxies = Setting::of_node("http.trusted_proxies", &self.node.trusted_proxies);
                Some(proxies.cause(
                    "The peer reports a public address that the route excludes. If it is your proxy, list it \
                     here, and its header in `http.trusted_headers`.",
                ))
            }
            Rejection::ReservationTooLarge { quota, reservation_max, .. } => {
                let burst = Setting::new(
                    format!("quotas.{}.burst", quota.name),
                    format!("admits {reservation_max} at once"),
                );
                Some(burst.exceeded("The request may cost more."))
            }
            Rejection::MethodNotAllowed { allowed, .. } if self.route.is_none() => {
                let methods = Setting::new("routes.*.match.methods", list(allowed));
                Some(methods.cause("The routes for this path match only these methods."))
            }
            Rejection::Contract(_) | Rejection::MethodNotAllowed { .. } => {
                self.policy("contract", "The request violates this contract.")
            }
            Rejection::Auth(_) => self.access(),
            Rejection::ForwardAuthDenied { service, .. } => {
                self.forward_auth(*service, "This service denied the request.")
            }
            Rejection::ForwardAuthInvalid { service, why } => {
                self.forward_auth(*service, &format!("This service {why}."))
            }
            Rejection::Expression(rejection) => self.expression(rejection),
            Rejection::Meter(error) => self.meter(error),
            Rejection::VersionGone { .. } => self.policy("lifecycle", "The sunset date has passed."),
            Rejection::NoPartition => {
                self.policy("partition", "No upstream is listed for the request's value.")
            }
            Rejection::Idempotency(_) => {
                self.policy("idempotency_keys", "The route executes each key only once.")
            }
            Rejection::ClientCertificate { virtual_host, is_required, .. } => {
                Some(policies::client_certificates(
                    self.exchange.arrival.caller.listener(),
                    virtual_host,
                    *is_required,
                ))
            }
            Rejection::StaleView => self.stale_view(),
            Rejection::NoEndpoints { upstream, set } => Some(
                Setting::new(format!("upstreams.{upstream}.endpoint_set"), set)
                    .cause("The set has no endpoints."),
            ),

            // No single setting decides these.
            Rejection::Malformed { .. }
            | Rejection::ClientGone
            | Rejection::NotSupported { .. }
            | Rejection::ExpectationFailed
            | Rejection::NoConfiguration
            | Rejection::IncompleteConfiguration { .. }
            | Rejection::NoRoute { .. }
            | Rejection::Misdirected { .. }
            | Rejection::NoBackend
            | Rejection::TenantSuspended { .. }
            | Rejection::LoginRequired { .. }
            | Rejection::ProviderDown
            | Rejection::LoginFailed(_)
            | Rejection::TooManyKeys { .. }
            | Rejection::SlotExpired
            | Rejection::QuotaService(_)
            | Rejection::Overloaded { .. }
            | Rejection::UpstreamCredential { .. }
            | Rejection::Internal { .. } => None,
        };
        Vec::from_iter(cause)
    }
}

/// A key with its effective value.
struct Setting {
    key: String,
    value: String,
    is_in_node_file: bool,
}

impl Setting {
    fn new(key: impl Into<String>, value: impl Display) -> Self {
        let mut value = value.to_string();
        if let Some((end, _)) = value.char_indices().nth(VALUE_CHARS_MAX) {
            value = format!("{}...", &value[..end]);
        }
        Self { key: key.into(), value, is_in_node_file: false }
    }

    fn of_node(key: &str, value: impl Display) -> Self {
        Self { is_in_node_file: true, ..Self::new(key, value) }
    }

    fn of_route(route: &Route, key: &str, value: impl Display) -> Self {
        Self::new(format!("routes.{}.{key}", route.name), value)
    }

    fn of_auth_service(route: &Route, service: &ForwardAuthRule, key: &str, value: impl Display) -> Self {
        match &service.issuer {
            Some(issuer) => Self::new(format!("issuers.{}.service.{key}", issuer.name), value),
            None => Self::of_route(route, &format!("forward_auth.{key}"), value),
        }
    }

    fn of_upstream(upstream: &Upstream, key: &str, value: impl Display) -> Self {
        Self::new(format!("upstreams.{}.{key}", upstream.name), value)
    }

    /// The setting has changed the request or its response, which may have been harmless.
    fn note(self, effect: impl Into<String>) -> SettingEffect {
        let Self { key, value, is_in_node_file } = self;
        SettingEffect { key, value, is_in_node_file, is_cause: false, effect: effect.into(), remedy: None }
    }

    /// The setting has made the request fail.
    fn cause(self, effect: impl Into<String>) -> SettingEffect {
        SettingEffect { is_cause: true, ..self.note(effect) }
    }

    /// A cause whose remedy is a higher value.
    fn exceeded(self, effect: &str) -> SettingEffect {
        let place = if self.is_in_node_file { " in the node file, and restart the node" } else { "" };
        let remedy = format!("If such requests are expected, raise `{}`{place}.", self.key);
        self.cause(effect).with_remedy(remedy)
    }
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", "))
}
