//! Reports what a client without a valid credential can spend on a route. It is unsafe if that is unlimited
//! money, or a customer's limit.

mod keys;

use std::cell::OnceCell;
use std::collections::BTreeMap;

use config::cost::Cost;
use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::ids::{IssuerName, QuotaName};
use config::quota::{KeyPart, Mode, Quota, QuotaKind};
use config::route::{Charge, Route};
use expression::{CallerKind, Expression, Reads};

use super::super::{Programs, reads_address};
use crate::charging::phases::counts_by_address;
use crate::policy::auth_lint::finding;
use crate::policy::trusted_headers::{TrustedHeaders, identity_headers};

/// What the checks of one route need to know about the others.
pub(super) struct VisitorLint<'c> {
    document: &'c GatewayConfiguration,
    programs: &'c Programs,
    /// For each quota, the first route that charges it to customers.
    customer_routes: BTreeMap<&'c QuotaName, &'c Route>,
    /// Only keys with a header need it.
    trusted_headers: OnceCell<TrustedHeaders<'c>>,
}

impl<'c> VisitorLint<'c> {
    pub(super) fn new(document: &'c GatewayConfiguration, programs: &'c Programs) -> Self {
        let mut customer_routes = BTreeMap::new();
        for route in &document.routes {
            for quota in quotas_of_customers(route, programs) {
                customer_routes.entry(quota).or_insert(route);
            }
        }
        Self { document, programs, customer_routes, trusted_headers: OnceCell::new() }
    }

    /// `path` is that of the route.
    pub(super) fn check(&self, route: &'c Route, path: &str) -> Vec<Diagnostic> {
        let visitors = Visitors { lint: self, document: self.document, route, programs: self.programs };
        let mut warnings = Vec::from_iter(visitors.unlimited_guesses(path));
        warnings.extend(visitors.unlimited_provider_key(path));

        let has_credentials = route.access.credentials().is_some();
        let path = match &route.contract {
            _ if route.access.is_optional() => format!("{path}.access.optional"),
            Some(contract) if contract.allow_anonymous && has_credentials => {
                format!("{path}.contract.allow_anonymous")
            }
            _ => {
                if self.document.is_open(route) && !has_own_listeners(route) {
                    warnings.extend(visitors.shared_bucket(&format!("{path}.quotas")));
                }
                return warnings;
            }
        };
        warnings.extend(visitors.missing_limit(&path));
        warnings.extend(visitors.reserved_model(&path));
        warnings.extend(visitors.shared_bucket(&path));
        warnings
    }
}

/// The quotas that `route` may charge to a caller that it has authenticated.
fn quotas_of_customers<'c>(route: &'c Route, programs: &Programs) -> impl Iterator<Item = &'c QuotaName> {
    let authenticates = route.access.credentials().is_some() || route.forward_auth.is_some();
    let charges = route.charges.iter();
    charges
        .filter(move |charge| authenticates && may_apply(charge, CallerKind::Customer, programs))
        .map(|charge| &charge.quota)
}

fn may_apply(charge: &Charge, caller: CallerKind, programs: &Programs) -> bool {
    // The index is only for messages.
    let when = charge.when.as_ref().and_then(|when| programs.get(ExpressionKey::When(0), when).ok());
    when.is_none_or(|when| when.may_hold_for(caller))
}

/// Whether only named listeners serve the route. Those are usually internal, and their clients may be trusted
/// to name a customer.
fn has_own_listeners(route: &Route) -> bool {
    let listeners = &route.matches.listeners;
    !listeners.is_empty() && listeners.iter().all(|name| !matches!(name.as_str(), "http" | "https"))
}

struct Visitors<'l, 'c> {
    lint: &'l VisitorLint<'c>,
    document: &'c GatewayConfiguration,
    route: &'c Route,
    programs: &'c Programs,
}

impl Visitors<'_, '_> {
    /// The enforced quotas that a caller without an identity may pay.
    fn quotas(&self) -> impl Iterator<Item = (&Charge, &Quota)> {
        let charges = self
            .route
            .charges
            .iter()
            .filter(|charge| may_apply(charge, CallerKind::Anonymous, self.programs));
        let quotas = charges.filter_map(|charge| Some((charge, self.document.quota(charge.quota.as_str())?)));
        quotas.filter(|(_, quota)| {
            quota.mode == Mode::Enforce && !quota.key.iter().any(KeyPart::is_authenticated)
        })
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
    fn is_verified(&self, header: &str) -> bool {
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

    /// Whether a calendar quota bounds the cost that the meter measures for visitors.
    fn has_budget(&self) -> bool {
        self.quotas().any(|(charge, quota)| {
            charge.cost == Cost::Metered
                && quota.period.is_some()
                && quota.limit.amount().is_some_and(|limit| limit.finite().is_some())
                && !self.key(quota).is_chosen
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

        if self.quotas().next().is_some() {
            return None;
        }

        // With a contract, visitors get only the operations that it declares as open.
        let mut quotas = self.route.charges.iter().filter_map(|it| self.document.quota(it.quota.as_str()));
        if self.route.contract.is_none()
            && let Some(quota) = quotas.find(|it| it.mode == Mode::Enforce && it.records_usage())
        {
            return Some(finding(
                self.route,
                path.to_owned(),
                format!(
                    "A customer that omits its credential avoids quota {}, and no other quota limits it.",
                    quota.name
                ),
                "add a quota with `key: address`, and charge it with `when: \"!caller.authenticated\"`",
            ));
        }

        // The lints of `access` and of the contract report a route that has no quota left.
        if self.document.anonymous_variant(self.route).charges.is_empty() {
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

        let served =
            || self.document.models.iter().map(|model| &model.name).filter(|name| meter.serves(name));
        let (plan, model) = self.document.plans.iter().find_map(|plan| {
            // A plan without any model of this route is for other routes.
            let allowed =
                plan.models.as_ref().filter(|allowed| served().any(|name| allowed.contains(name)))?;
            Some((&plan.name, served().find(|name| !allowed.contains(name))?))
        })?;
        Some(finding(
            self.route,
            path.to_owned(),
            format!("Anonymous callers can use the model {model}, which the plan {plan} does not include."),
            "require a credential here, and give visitors a public route with its own `meter.models`",
        ))
    }

    fn shared_bucket(&self, path: &str) -> Option<Diagnostic> {
        let mut quotas = self.quotas().map(|(_, quota)| quota);
        let (sentence, help) = quotas.find_map(|quota| {
            let name = &quota.name;
            let other = self.lint.customer_routes.get(name)?;
            if !self.key(quota).can_be_a_customers() {
                return None;
            }

            if quotas_of_customers(self.route, self.programs).any(|own| own == name) {
                return Some((
                    format!("An anonymous caller can choose a customer's key in quota {name}, and use up its limit."),
                    "add `tenant` to the quota's key, or charge it with `when: caller.authenticated`",
                ));
            }
            self.reaches_other_routes(quota).then(|| {
                let sentence = format!(
                    "An anonymous caller can choose a customer's key in quota {name}, and use up its limit on \
                     route {}.",
                    other.name
                );
                (sentence, "give this route a quota of its own, or add `route` to the quota's key")
            })
        })?;
        Some(finding(self.route, path.to_owned(), sentence, help))
    }
}
