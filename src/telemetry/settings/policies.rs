//! Names the policy or the quota that has rejected a request.

use std::fmt::Display;
use std::time::Duration;

use api::monitoring::{QuotaLimit, SettingEffect};
use config::export::route_setting;
use config::quota::OnQuorumLoss;
use config::units::show_duration;
use message::rejection::{
    AccountRejection, AccountViolation, AddressList, AuthService, ExpressionRejection, MeterError,
    MismatchedSetting, RouteMismatch,
};
use quota::Violation;
use quota::accounts::RejectionReason;

use super::{Context, Setting, list};
use crate::cache::CacheResult;

const LIMIT_REACHED: &str =
    "The caller has reached this limit. The value includes any override by its plan, tenant or API key.";

impl Context<'_> {
    /// A whole section of the route. `None` if the route lacks it.
    pub(super) fn policy(&self, key: &str, effect: &str) -> Option<SettingEffect> {
        let route = self.route?;
        Some(Setting::of_route(route, key, route_setting(route, key)?).cause(effect))
    }

    pub(super) fn cache_hit(&self) -> Option<SettingEffect> {
        if self.exchange.cache != Some(CacheResult::Hit) {
            return None;
        }
        let cause = self.policy("cache", "The response came from the cache, so no upstream was called.")?;
        Some(cause.with_remedy("To remove the response, run `quorumgate cache purge`."))
    }

    pub(super) fn access(&self) -> Option<SettingEffect> {
        let route = self.route?;
        // The section has password hashes, which must not be pasted into a ticket with the explanation.
        if let Some(basic_auth) = &route.access.credentials()?.basic_auth {
            let value = format!("{{realm: {:?}, users: ...}}", basic_auth.realm);
            let setting = Setting::of_route(route, "access.basic_auth", value);
            return Some(setting.cause(
                "The request has no valid password of these users, and no other accepted credential.",
            ));
        }
        self.policy("access", "The request has no credential that meets these requirements.")
    }

    /// Only the upstream, because the section's path and headers may hold a secret.
    pub(super) fn forward_auth(&self, service: AuthService, effect: &str) -> Option<SettingEffect> {
        let service = self.exchange.rule.as_ref()?.auth_service(service)?;
        let setting = Setting::of_auth_service(self.route?, service, "upstream", &service.upstream.name);
        Some(setting.cause(effect))
    }

    /// Leaves out the expression, which may compare a header with a secret.
    pub(super) fn expression(&self, rejection: &ExpressionRejection) -> Option<SettingEffect> {
        let (key, error) = match rejection {
            ExpressionRejection::Rule { name, error, .. } => (format!("require.{name}"), error.as_ref()),
            ExpressionRejection::Value { name, error }
            | ExpressionRejection::ResponseValue { name, error, .. } => {
                (format!("values.{name}"), Some(error))
            }
            ExpressionRejection::UnlistedClass { name } => {
                let setting = Setting::of_route(self.route?, &format!("values.{name}"), "(an expression)");
                let cause = setting.cause("Its result is not a class that the route's `quotas` list.");
                return Some(cause.with_remedy("List the class, or give the choice a `default`."));
            }
            ExpressionRejection::Condition { quota, error } => (format!("quotas.{quota}.when"), Some(error)),
            ExpressionRejection::Body { .. } => return None,
        };
        let effect = match error {
            Some(error) => format!("Its evaluation failed: {error}."),
            None => "It is false for this request.".to_owned(),
        };
        let cause = Setting::of_route(self.route?, &key, "(an expression)").cause(effect);
        if matches!(rejection, ExpressionRejection::ResponseValue { .. }) {
            return Some(cause.with_remedy("Give a header that may be missing a default, with `orValue`."));
        }
        Some(cause.with_remedy("Try the expression on a sample request with `quorumgate route explain`."))
    }

    pub(super) fn meter(&self, error: &MeterError) -> Option<SettingEffect> {
        match error {
            MeterError::PromptTooLong { tokens_max, .. } => Some(
                Setting::new("models.*.max_input_tokens", tokens_max)
                    .cause("The prompt is estimated to be longer."),
            ),
            MeterError::NoRoomToThink { output_max } => Some(
                Setting::new("models.*.max_output_tokens", output_max).cause("A thinking budget needs more."),
            ),
            // The caller's plan or API key decides this, and not the route.
            MeterError::ModelNotAllowed { allowed, .. } => {
                let (key, effect) = match &allowed.plan {
                    Some(plan) => (format!("plans.{plan}.models"), "The tenant's plan lacks the model."),
                    None => ("models".to_owned(), "This setting of the caller's API key lacks the model."),
                };
                Some(
                    Setting::new(key, list([&allowed.names]))
                        .cause(effect)
                        .with_remedy("Add the model to this list."),
                )
            }
            _ => self.policy("meter", "This meter cannot determine the cost of the request."),
        }
    }

    pub(super) fn address_list(&self, list: &AddressList) -> Option<SettingEffect> {
        let (key, effect) = if list.is_deny_list {
            ("ip_restriction.deny", "The client's address is in this list.")
        } else {
            ("ip_restriction.allow", "The client's address is not in this list.")
        };
        let setting = if list.is_top_level {
            Setting::new(key, &list.networks)
        } else {
            Setting::of_route(self.route?, key, &list.networks)
        };
        Some(setting.cause(effect))
    }

    pub(super) fn stale_view(&self) -> Option<SettingEffect> {
        let route = self.route?;
        let value = show_duration(route.access.credentials()?.serve_stale_for);
        let setting = Setting::of_route(route, "access.serve_stale_for", value);
        Some(setting.cause("The node had been without a quorum for longer."))
    }
}

pub(super) fn route_mismatch(mismatch: &RouteMismatch) -> SettingEffect {
    let setting = |key: &str, value: &str| Setting::new(format!("routes.{}.{key}", mismatch.route), value);
    match &mismatch.setting {
        MismatchedSetting::Accept { accepted, needed } => setting("accept", &list(accepted))
            .cause("The route does not accept this form of path.")
            .with_remedy(format!("Add `{needed}` to the route's `accept`.")),
        MismatchedSetting::Upgrades { allowed } => setting("upgrades", &list(allowed))
            .cause("The requested protocol is not in this list.")
            .with_remedy("Add the protocol, such as `websocket`, to the route's `upgrades`."),
        MismatchedSetting::Path(path) => setting("match.path", path)
            .cause(
                "An upstream could read the request's path as one of this route, whose policies it would \
                 bypass.",
            )
            .with_remedy("`quorumgate route explain` shows the other interpretation of the path."),
        MismatchedSetting::Methods(methods) => setting("match.methods", &list(methods))
            .cause(
                "The request overrides its method in a header or with `_method`, and no single route covers \
                 both methods.",
            )
            .with_remedy("Send the method itself, or list both methods in one route."),
    }
}

pub(super) fn rate_limit(violation: &Violation) -> SettingEffect {
    let status = &violation.status;
    Setting::new(format!("quotas.{}.limit", status.quota.name), QuotaLimit::from(status.limit))
        .cause(LIMIT_REACHED)
}

pub(super) fn client_certificates(listener: impl Display, host: &str, is_required: bool) -> SettingEffect {
    let key = format!("listeners.{listener}.hosts.{host}.client_certificates");
    Setting::new(key, format!("{{required: {is_required}, ca: ...}}"))
        .cause("The client has no certificate that the request's host accepts.")
}

/// `on_quorum_loss` is `None` if the rejection does not show it.
pub(super) fn undecided(
    quota: &str,
    wait: Option<Duration>,
    on_quorum_loss: Option<OnQuorumLoss>,
) -> Vec<SettingEffect> {
    let wait = wait.map_or_else(|| "automatic".to_owned(), show_duration);
    let mut causes = vec![
        Setting::new(format!("quotas.{quota}.wait"), wait)
            .cause("No leader could decide within this time.")
            .with_remedy("Check the quorum with `quorumgate cluster status`."),
    ];

    let (value, effect) = match on_quorum_loss {
        Some(OnQuorumLoss::Deny) => ("deny", "Without a leader, the node admits only what it has leased."),
        Some(OnQuorumLoss::LocalShare) => ("local-share", "The node's share was used up or not available."),
        None => return causes,
    };
    causes.push(Setting::new(format!("quotas.{quota}.on_quorum_loss"), value).cause(effect));
    causes
}

pub(super) fn accounts(rejection: &AccountRejection) -> Vec<SettingEffect> {
    if matches!(rejection.reason, RejectionReason::Undecided | RejectionReason::ShareSpent) {
        let policy = (rejection.reason == RejectionReason::ShareSpent).then_some(OnQuorumLoss::LocalShare);
        let rules = rejection.violations.iter().map(|violation| &violation.rule);
        return rules.flat_map(|rule| undecided(rule.name.as_str(), rule.wait, policy)).collect();
    }
    if !rejection.is_over_limit() {
        return Vec::new();
    }

    let key = if rejection.reason == RejectionReason::ConcurrencyExceeded { "concurrent" } else { "limit" };
    let cause = |AccountViolation { rule, status, .. }: &AccountViolation| {
        let setting = Setting::new(format!("quotas.{}.{key}", rule.name), rule.unit.unscale(status.limit?));
        Some(setting.cause(
            "The request does not fit this limit. The value includes the caller's overrides and grants.",
        ))
    };
    rejection.violations.iter().filter_map(cause).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(effect: &SettingEffect) -> String {
        format!("{}: {}", effect.key, effect.value)
    }

    #[test]
    fn an_undecided_quota_names_its_wait_and_its_outage_policy() {
        let causes = undecided("q", Some(Duration::from_millis(250)), Some(OnQuorumLoss::Deny));
        assert_eq!(
            Vec::from_iter(causes.iter().map(show)),
            ["quotas.q.wait: 250ms", "quotas.q.on_quorum_loss: deny"]
        );
    }

    #[test]
    fn a_rejected_certificate_names_its_virtual_host() {
        assert_eq!(
            show(&client_certificates("web", "a.test", true)),
            "listeners.web.hosts.a.test.client_certificates: {required: true, ca: ...}"
        );
    }
}
