//! Reports what a client without a valid credential can spend on a route. It is unsafe if that is unlimited
//! money, or a customer's limit.

use config::cost::Cost;
use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::ids::IssuerName;
use config::quota::{KeyPart, Mode, Quota, QuotaKind};
use config::route::{Charge, Route};
use expression::{CallerKind, Expression, Reads};

use super::super::{Programs, reads_address};
use crate::charging::phases::counts_by_address;
use crate::policy::auth_lint::finding;
use crate::policy::trusted_headers::identity_headers;

/// `path` is that of the route.
pub(super) fn check(
    document: &GatewayConfiguration,
    route: &Route,
    programs: &Programs,
    path: &str,
) -> Vec<Diagnostic> {
    let visitors = Visitors { document, route, programs };
    let mut warnings = Vec::from_iter(visitors.unlimited_guesses(path));
    warnings.extend(visitors.unlimited_provider_key(path));

    let path = match &route.contract {
        _ if route.access.is_optional() => format!("{path}.access.optional"),
        Some(contract) if contract.allow_anonymous && route.access.credentials().is_some() => {
            format!("{path}.contract.allow_anonymous")
        }
        _ => return warnings,
    };
    warnings.extend(visitors.missing_limit(&path));
    warnings.extend(visitors.reserved_model(&path));
    warnings.extend(visitors.shared_bucket(&path));
    warnings
}

struct Visitors<'c> {
    document: &'c GatewayConfiguration,
    route: &'c Route,
    programs: &'c Programs,
}

impl Visitors<'_> {
    /// The enforced quotas that a caller without an identity may pay.
    fn quotas(&self) -> impl Iterator<Item = (&Charge, &Quota)> {
        let charges =
            self.route.charges.iter().filter(|charge| self.may_apply(charge, CallerKind::Anonymous));
        let quotas = charges.filter_map(|charge| Some((charge, self.document.quota(charge.quota.as_str())?)));
        quotas.filter(|(_, quota)| {
            quota.mode == Mode::Enforce && !quota.key.iter().any(KeyPart::is_authenticated)
        })
    }

    fn may_apply(&self, charge: &Charge, caller: CallerKind) -> bool {
        // The index is only for messages.
        let when = charge.when.as_ref().and_then(|when| self.programs.get(ExpressionKey::When(0), when).ok());
        when.is_none_or(|when| when.may_hold_for(caller))
    }

    fn key_reads(&self, quota: &Quota, is_read: impl Fn(&Reads) -> bool) -> bool {
        quota.key.iter().filter_map(KeyPart::value_name).any(|name| {
            let Some(source) = self.route.values.get(name) else { return false };
            self.programs
                .get(ExpressionKey::Value(name), source)
                .is_ok_and(|program| is_read(program.reads()))
        })
    }

    fn is_by_address(&self, quota: &Quota) -> bool {
        counts_by_address(quota) || self.key_reads(quota, reads_address)
    }

    /// Whether authentication sets this header.
    fn is_verified(&self, header: &String) -> bool {
        let from_service = self.route.access.headers_from_service(&self.document.issuers);
        identity_headers(self.route).chain(from_service).any(|it| it == header)
    }

    fn reads_caller(&self, reads: &Reads) -> bool {
        reads.caller || reads.headers.iter().any(|header| self.is_verified(header))
    }

    /// Whether the key has something that authentication has established.
    fn is_by_caller(&self, quota: &Quota) -> bool {
        quota.key.iter().any(|part| matches!(part, KeyPart::Header(name) if self.is_verified(name)))
            || self.key_reads(quota, |reads| self.reads_caller(reads))
    }

    /// Whether a visitor decides under which key it is counted.
    fn is_key_chosen(&self, quota: &Quota) -> bool {
        quota.key.iter().any(KeyPart::is_client_controlled)
            && !self.is_by_address(quota)
            && !self.is_by_caller(quota)
    }

    /// Whether a calendar quota bounds the cost that the meter measures for visitors.
    fn has_budget(&self) -> bool {
        self.quotas().any(|(charge, quota)| {
            charge.cost == Cost::Metered
                && quota.period.is_some()
                && quota.limit.amount().is_some_and(|limit| limit.finite().is_some())
                && !self.is_key_chosen(quota)
        })
    }

    /// Whether a limit's key, condition or cost is unknown before authentication.
    fn waits_for_caller(&self, charge: &Charge, quota: &Quota) -> bool {
        let cost = match &charge.cost {
            Cost::Computed(cost) => {
                self.route.values.get(cost.value.as_str()).map(|it| (ExpressionKey::Value(&cost.value), it))
            }
            _ => None,
        };
        // The index is only for messages.
        let when = charge.when.as_ref().map(|when| (ExpressionKey::When(0), when));
        let mut programs =
            cost.into_iter().chain(when).filter_map(|(key, source)| self.programs.get(key, source).ok());

        self.is_by_caller(quota)
            || programs.any(|program| program.reads().json || self.reads_caller(program.reads()))
    }

    /// Whether a wrong credential costs a call to another service, or a password hash.
    fn is_verification_costly(&self) -> bool {
        let access = &self.route.access;
        let issuers = &self.document.issuers;
        let is_introspected =
            |name: &IssuerName| issuers.iter().any(|it| it.name == *name && it.introspection.is_some());

        self.route.forward_auth.is_some()
            || access.issuer_service(issuers).is_some()
            || access
                .credentials()
                .is_some_and(|it| it.basic_auth.is_some() || it.issuers.iter().any(is_introspected))
    }

    /// A rate limit that needs no identity looks as if it protected the authentication.
    fn unlimited_guesses(&self, path: &str) -> Option<Diagnostic> {
        let limits = || {
            self.quotas().filter(|(charge, quota)| {
                matches!(charge.cost, Cost::Fixed(_) | Cost::Computed(_))
                    && quota.kind() == QuotaKind::Rate
                    && quota.is_pre_auth()
            })
        };
        let is_protected = limits()
            .any(|(charge, quota)| self.is_by_address(quota) && !self.waits_for_caller(charge, quota));
        if is_protected || !self.is_verification_costly() {
            return None;
        }

        let (_, quota) =
            limits().find(|(_, quota)| self.is_by_address(quota) || !self.is_by_caller(quota))?;
        let sentence = format!(
            "Quota {} is charged after authentication, so it does not limit how many wrong credentials are verified.",
            quota.name
        );
        Some(Diagnostic::warning_at(
            format!("{path}.quotas"),
            sentence,
            "add a rate limit with `key: address` and without `when`, large enough for the customers at one address",
        ))
    }

    fn unlimited_provider_key(&self, path: &str) -> Option<Diagnostic> {
        let Self { document, route, .. } = self;
        // `missing_limit` reports a route with optional credentials.
        if route.meter.is_none()
            || route.access.is_optional()
            || !document.is_open(route)
            || self.has_budget()
        {
            return None;
        }

        let upstream =
            route.upstreams_with_models(&document.models).find(|it| document.has_credential(it))?;
        Some(finding(
            route,
            format!("{path}.access"),
            format!(
                "Every client can spend the credential of upstream `{upstream}`, and no budget limits that."
            ),
            "require a credential in `access`, or charge a quota in tokens or money with `key: all` and a `period`",
        ))
    }

    fn missing_limit(&self, path: &str) -> Option<Diagnostic> {
        if self.route.meter.is_some() && !self.has_budget() {
            return Some(finding(
                self.route,
                path.to_owned(),
                "No budget limits what the anonymous callers of this metered route can spend.",
                "add a quota in tokens or money with `key: all` and a `period`, and charge it with \
                 `when: \"!caller.authenticated\"`",
            ));
        }

        // The lints of `access` and of the contract report a route that has no quota left.
        let has_other_warning = self.document.anonymous_variant(self.route).charges.is_empty();
        if has_other_warning || self.quotas().next().is_some() {
            return None;
        }
        let sentence = "No enforced quota applies to the anonymous callers of this route.";
        Some(Diagnostic::warning_at(path, sentence, "add a quota with `key: address`"))
    }

    /// An anonymous caller has no plan, so a customer gets around its plan by leaving out its credential.
    fn reserved_model(&self, path: &str) -> Option<Diagnostic> {
        let meter = self.route.meter.as_ref()?;
        let reads_model =
            |rule: &Expression| rule.names_member("model") || rule.reads().params.contains_key("model");
        let rules = self.route.expressions().filter(|(key, _)| matches!(key, ExpressionKey::Rule(_)));
        if rules
            .filter_map(|(key, source)| self.programs.get(key, source).ok())
            .any(|rule| reads_model(&rule))
        {
            return None;
        }

        let (plan, model) = self.document.plans.iter().find_map(|plan| {
            let allowed = plan.models.as_ref()?;
            let mut models = self.document.models.iter().map(|model| &model.name);
            Some((&plan.name, models.find(|name| meter.serves(name) && !allowed.contains(name))?))
        })?;
        Some(Diagnostic::warning_at(
            path,
            format!("Anonymous callers can use the model {model}, which the plan {plan} does not include."),
            "require a credential here, and give visitors a public route with its own `meter.models`",
        ))
    }

    fn shared_bucket(&self, path: &str) -> Option<Diagnostic> {
        let (_, quota) = self.quotas().find(|(charge, quota)| {
            self.may_apply(charge, CallerKind::Customer) && self.is_key_chosen(quota)
        })?;
        Some(finding(
            self.route,
            path.to_owned(),
            format!(
                "An anonymous caller can choose a customer's key in quota {}, and use up its limit.",
                quota.name
            ),
            "add `tenant` to the quota's key, or charge it with `when: caller.authenticated`",
        ))
    }
}
