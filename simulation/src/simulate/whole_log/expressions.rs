//! Evaluates one rule or one charge on a logged request, with the code of a node.
//!
//! A log has no headers, bodies or claims. An evaluation that reads such an input has no result, but
//! `request.method == 'GET' || 'write' in caller.scopes` still decides every GET.

use std::borrow::Cow;
use std::cell::Cell;
use std::net::IpAddr;

use auth::Identity;
use config::access::ForwardAuth;
use config::expressions::{NamedExpressions, Rule, Rules};
use config::gateway::GatewayConfiguration;
use config::headers::Headers;
use config::ids::{QuotaName, TenantId};
use config::route::{Charge, Route};
use expression::{Field, Inputs, Json, Leniency, OtherPath, Pair};
use message::redaction::REDACTED;
use message::rejection::Rejection;
use router::charging::charges::ChargeTerms;
use router::policy::decision_headers::AuthResult;
use router::policy::expressions::{Attributes, ComputedValues, Evaluation, RouteExpressions};

use super::request::LoggedRequest;
use crate::simulate::access_log::Format;

/// The expressions of one rule or of one charge.
pub(super) struct Program {
    expressions: RouteExpressions,
    has_credentials: bool,
}

pub(super) enum Failure {
    Rejected(Box<Rejection>),
    /// The input that the log lacks, such as "the headers".
    Unlogged(&'static str),
}

impl Program {
    pub(super) fn of_rule(
        configuration: &GatewayConfiguration,
        route: &Route,
        name: &str,
        rule: &Rule,
    ) -> Option<Self> {
        let require = [(name.to_owned(), rule.clone())].into();
        Self::compile(configuration, &Route { require, ..without_expressions(route) })
    }

    /// `None` if the charge has no expressions.
    pub(super) fn of_charge(
        configuration: &GatewayConfiguration,
        route: &Route,
        charge: &Charge,
    ) -> Option<Self> {
        // A choice needs all of its quotas, or the other classes would be unlisted.
        let mut charges = route.charges.clone();
        charges.retain(|other| other == charge || other.is_alternative_to(charge));
        let values: NamedExpressions =
            charges.iter().flat_map(|it| values_of(configuration, route, it)).collect();
        if values.is_empty() && charge.when.is_none() {
            return None;
        }
        Self::compile(configuration, &Route { values, charges, ..without_expressions(route) })
    }

    fn compile(configuration: &GatewayConfiguration, route: &Route) -> Option<Self> {
        let expressions =
            RouteExpressions::of_route(configuration, route).expect("the revision was checked")?;
        Some(Self { expressions, has_credentials: route.access.credentials().is_some() })
    }

    pub(super) fn is_rule_before_authentication(&self) -> bool {
        self.expressions.has_early_rules()
    }

    pub(super) fn check_rule(
        &self,
        configuration: &GatewayConfiguration,
        request: &LoggedRequest<'_>,
    ) -> Result<(), Failure> {
        self.evaluate(configuration, request, |evaluation| evaluation.check_rules())
    }

    /// `None` if the request skips the quota.
    pub(super) fn terms(
        &self,
        configuration: &GatewayConfiguration,
        request: &LoggedRequest<'_>,
        quota: &QuotaName,
    ) -> Result<Option<ChargeTerms>, Failure> {
        self.evaluate(configuration, request, |evaluation| {
            evaluation.terms(quota, &mut ComputedValues::default())
        })
    }

    fn evaluate<T>(
        &self,
        configuration: &GatewayConfiguration,
        request: &LoggedRequest<'_>,
        step: impl FnOnce(&mut Evaluation<'_>) -> Result<T, Rejection>,
    ) -> Result<T, Failure> {
        let received = request.received().ok_or(Failure::Unlogged("a valid request target"))?;
        let identity = (self.has_credentials && request.has_credentials).then(|| Identity {
            tenant: request.entry.tenant.as_deref().and_then(|tenant| TenantId::parse(tenant).ok()),
            client: request.entry.client.as_deref().map(Into::into),
            ..Identity::default()
        });
        let tenant = identity.as_ref().and_then(|identity| configuration.tenant(identity.tenant.as_ref()?));
        let plan = tenant.and_then(|tenant| tenant.plan.as_ref());

        let auth = AuthResult { identity: identity.as_ref(), forward_auth: None };
        let attributes = Attributes::new(&self.expressions, received, auth, plan, None);
        let inputs = LoggedInputs { attributes, request, unlogged: Cell::new(None) };
        let mut evaluation = Evaluation::new(&self.expressions, &inputs);
        // It has read the body only to size its budget.
        inputs.unlogged.set(None);
        let result = step(&mut evaluation);

        match inputs.unlogged.get() {
            Some(input) => Err(Failure::Unlogged(input)),
            None => result.map_err(|rejection| Failure::Rejected(Box::new(rejection))),
        }
    }
}

/// The values in the key and the cost of a charge.
pub(super) fn values_of(
    configuration: &GatewayConfiguration,
    route: &Route,
    charge: &Charge,
) -> NamedExpressions {
    let used = configuration.values_of(charge).filter_map(|name| route.values.get_key_value(name));
    used.map(|(name, source)| (name.clone(), source.clone())).collect()
}

fn without_expressions(route: &Route) -> Route {
    Route {
        require: Rules::new(),
        values: NamedExpressions::new(),
        charges: Vec::new(),
        headers: Headers::default(),
        rewrite: None,
        forward_auth: route
            .forward_auth
            .clone()
            .map(|it| Box::new(ForwardAuth { headers: [].into(), ..*it })),
        ..route.clone()
    }
}

/// The attributes of a request, which remember the first input that was read and is not logged.
struct LoggedInputs<'a> {
    attributes: Attributes<'a>,
    request: &'a LoggedRequest<'a>,
    unlogged: Cell<Option<&'static str>>,
}

impl LoggedInputs<'_> {
    fn read(&self, input: &'static str, is_logged: bool) {
        if !is_logged && self.unlogged.get().is_none() {
            self.unlogged.set(Some(input));
        }
    }
}

impl Inputs for LoggedInputs<'_> {
    fn text(&self, field: Field) -> Option<Cow<'_, str>> {
        let entry = self.request.entry;
        let is_anonymous = !self.is_authenticated();
        match field {
            Field::Method => {}
            Field::Id => self.read("the request ID", false),
            Field::Scheme => self.read("the scheme", false),
            Field::Host => self.read("the host", entry.host.is_some()),
            Field::Path => self.read("the path", entry.path.is_some()),
            Field::Tenant | Field::Client | Field::Plan => {
                self.read("the caller", is_anonymous || entry.format == Format::Json);
            }
            Field::Issuer => self.read("the issuer", is_anonymous),
        }
        self.attributes.text(field)
    }

    fn address(&self) -> Option<IpAddr> {
        self.read("the address", self.request.entry.address.is_some());
        self.attributes.address()
    }

    fn param(&self, name: &str) -> Option<Cow<'_, str>> {
        self.read("the path", self.request.entry.path.is_some());
        self.attributes.param(name)
    }

    fn header(&self, _: &str) -> Option<Cow<'_, [u8]>> {
        self.read("the headers", false);
        None
    }

    fn query(&self) -> Vec<Pair<'_>> {
        let pairs = self.attributes.query();
        self.read("the query", self.request.is_query_logged);
        self.read("a redacted parameter", pairs.iter().all(|(_, value)| value.as_deref() != Some(REDACTED)));
        pairs
    }

    fn cookies(&self) -> Vec<Pair<'_>> {
        self.read("the cookies", false);
        Vec::new()
    }

    fn json(&self) -> Option<&Json> {
        self.read("the body", false);
        None
    }

    fn is_authenticated(&self) -> bool {
        self.attributes.is_authenticated()
    }

    fn scopes(&self) -> &[Box<str>] {
        self.read("the scopes", !self.is_authenticated());
        &[]
    }

    fn claim(&self, _: &str) -> Option<&serde_json::Value> {
        self.read("the claims", !self.is_authenticated());
        None
    }

    fn leniency(&self) -> Leniency {
        self.attributes.leniency()
    }

    fn other_paths(&self) -> &[OtherPath] {
        self.attributes.other_paths()
    }

    fn method_overrides(&self) -> &[String] {
        self.attributes.method_overrides()
    }
}
