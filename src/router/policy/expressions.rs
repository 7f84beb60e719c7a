//! The `require` rules, the `values` and the quota conditions of a route, compiled. Pure.
//!
//! ```text
//! programs    compiles each distinct expression once
//! timing      rejects a value whose inputs do not exist when it is needed
//! quotas      the conditions, keys and costs of the route's quotas
//! choice      chooses a quota by the class of a request
//! attributes  what expressions see as `request` and `caller`
//! json_body   decides whether a body can be `request.json`
//! evaluation  checks the rules of one request, and computes its charges and template values
//! response    computes the values that read the response
//! facts       the headers in which a route tells its upstream about the caller
//! lint        the errors and warnings of `quorumgate check`
//! ```
//!
//! An evaluation results in ordinary charges with fixed costs and hashed keys. Neither the quotas nor the
//! replicated state know about expressions.

mod attributes;
mod choice;
mod evaluation;
mod facts;
pub mod json_body;
pub mod lint;
mod programs;
mod quotas;
mod response;
mod timing;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::route::Route;
use config::route_defaults::DefaultKey;
use config::template::{Part, TargetTemplate};
use expression::{Expression, Reads};
use http::StatusCode;
use http::header::CONNECTION;
use message::header_values;
use message::received::Received;
use message::rejection::{Rejection, RuleResponse};

use self::attributes::AttributeSources;
pub use self::attributes::Attributes;
pub use self::evaluation::{ComputedValues, Evaluation};
pub(crate) use self::facts::auth_services;
pub use self::facts::{CallerFact, caller_facts};
pub use self::programs::{InvalidExpression, Programs};
use self::quotas::QuotaExpressions;
pub use self::response::RetainedRequest;
use super::trusted_headers::TrustedHeaders;
use crate::charging::phases::is_address_header;
use crate::error::RouteError;

/// The limit of `request.json` on a route without `body_bytes_max`, a contract or a meter.
const JSON_BYTES_DEFAULT: u64 = 1 << 20;
/// How far `body_bytes_max` can raise that. A caller's share of the memory for bodies has room for three.
const JSON_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug)]
pub struct RouteExpressions {
    /// In the order of their names.
    rules: Vec<CompiledRule>,
    has_early_rules: bool,
    /// Only the quotas that depend on an expression.
    quotas: Vec<QuotaExpressions>,
    /// Those that are computed before the request is forwarded.
    template_values: Vec<TemplateValue>,
    forward_auth_values: Vec<TemplateValue>,
    response_values: Vec<NamedProgram>,
    sources: AttributeSources,
    /// `None`: no expression reads the body.
    json_bytes_max: Option<u64>,
    reads_plan: bool,
    reads_method: bool,
    /// The `scopes` and `any_scope` of the route's `access`.
    access_scopes: Vec<String>,
}

#[derive(Debug)]
struct NamedProgram {
    name: Arc<str>,
    program: Arc<Expression>,
}

#[derive(Debug)]
struct CompiledRule {
    rule: NamedProgram,
    response: Option<RuleResponse>,
}

#[derive(Debug)]
struct TemplateValue {
    value: NamedProgram,
    place: Place,
}

/// The strictest of the places that a value is put into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Header,
    Query,
    Path,
}

impl Place {
    fn of(name: &str, rewrite: Option<&TargetTemplate>) -> Self {
        let has_name = |parts: &[Part]| parts.iter().any(|part| part.name() == Some(name));
        match rewrite {
            Some(template) if has_name(template.path()) => Self::Path,
            Some(template) if has_name(template.query()) => Self::Query,
            _ => Self::Header,
        }
    }
}

impl RouteExpressions {
    /// Compiles the expressions of one route alone. `None` if its requests need none.
    ///
    /// # Errors
    /// An expression is invalid.
    pub fn of_route(document: &GatewayConfiguration, route: &Route) -> Result<Option<Self>, RouteError> {
        // Finding the trusted headers visits every route.
        if route.expressions().next().is_none() {
            return Ok(None);
        }
        let programs = Programs::compile(route.expressions());
        Self::compile(document, route, &programs, &TrustedHeaders::of(document, &programs))
    }

    pub(crate) fn compile(
        document: &GatewayConfiguration,
        route: &Route,
        programs: &Programs,
        trusted: &TrustedHeaders<'_>,
    ) -> Result<Option<Self>, RouteError> {
        if route.expressions().next().is_none() {
            return Ok(None);
        }
        if let Some(invalid) = programs.errors_in(document, route).into_iter().next() {
            return Err(invalid.into());
        }

        let mut rules = Vec::new();
        for (name, rule) in &route.require {
            let program = programs.get(ExpressionKey::Rule(name), rule.expression())?;
            let response = match rule.response() {
                Some(own) => Some(RuleResponse {
                    status: StatusCode::from_u16(own.status)
                        .map_err(|_| RouteError::Status { status: own.status })?,
                    retry_after: own.retry_after,
                }),
                None => None,
            };
            rules.push(CompiledRule { rule: NamedProgram { name: name.as_str().into(), program }, response });
        }

        let quotas = QuotaExpressions::of_route(document, route, programs)?;

        let mut template_values = Vec::new();
        let mut response_values = Vec::new();
        for name in route.template_values() {
            let value = value_of(route, name, programs)?;
            if value.program.reads().response {
                response_values.push(value);
            } else {
                template_values
                    .push(TemplateValue { value, place: Place::of(name, route.rewrite_template()) });
            }
        }
        let mut forward_auth_values = Vec::new();
        for name in route.forward_auth_values() {
            forward_auth_values
                .push(TemplateValue { value: value_of(route, name, programs)?, place: Place::Header });
        }

        let in_templates = template_values.iter().chain(&forward_auth_values).map(|it| &it.value);
        let named = rules.iter().map(|it| &it.rule).chain(in_templates).chain(&response_values);
        let used: Vec<&Expression> =
            named.map(|it| &*it.program).chain(quotas.iter().flat_map(QuotaExpressions::programs)).collect();
        if used.is_empty() {
            return Ok(None);
        }
        let mut headers: BTreeSet<String> = used.iter().flat_map(|it| &it.reads().headers).cloned().collect();
        if used.iter().any(|it| it.reads().cookies) {
            headers.insert("cookie".to_owned());
        }
        let reads_json = used.iter().any(|it| it.reads().json);
        let reads_method = used.iter().any(|it| it.reads().method);
        let reads_plan = used.iter().any(|it| it.reads().plan);
        let access = route.access.credentials().into_iter();
        let access_scopes = access.flat_map(|access| access.scopes.iter().chain(&access.any_scope)).cloned();

        let sources = AttributeSources::compile(document, route, headers, trusted)?;
        Ok(Some(Self {
            access_scopes: access_scopes.collect(),
            has_early_rules: rules.iter().any(|rule| rule.is_early(&sources)),
            rules,
            quotas,
            template_values,
            forward_auth_values,
            response_values,
            sources,
            json_bytes_max: if reads_json { Some(json_bytes_max(route)) } else { None },
            reads_plan,
            reads_method,
        }))
    }

    /// The largest body that is accepted. `None` if no expression reads `request.json`.
    #[inline]
    pub fn json_bytes_max(&self) -> Option<u64> {
        self.json_bytes_max
    }

    #[inline]
    pub fn reads_plan(&self) -> bool {
        self.reads_plan
    }

    pub(crate) fn reads_method(&self) -> bool {
        self.reads_method
    }

    /// Whether the route has rules, and nothing else to evaluate.
    #[inline]
    pub fn has_only_rules(&self) -> bool {
        self.quotas.is_empty() && self.template_values.is_empty() && self.response_values.is_empty()
    }

    /// Whether [`Evaluation::check_early_rules`] has any to check.
    #[inline]
    pub fn has_early_rules(&self) -> bool {
        self.has_early_rules
    }

    /// Whether [`Evaluation::visitor_limits`] can find any.
    pub fn may_limit_visitors(&self) -> bool {
        self.quotas.iter().any(|quota| quota.may_count_visitors)
    }

    pub fn has_template_values(&self) -> bool {
        !self.template_values.is_empty()
    }

    /// With `Connection: x-dry-run`, a rule would rely on a header that the upstream never receives.
    ///
    /// # Errors
    /// `Connection` names a header that an expression reads.
    #[inline]
    pub fn check_connection(&self, received: &Received) -> Result<(), Rejection> {
        // Clients must list these in `Connection`.
        const HOP_BY_HOP: [&str; 4] = ["http2-settings", "keep-alive", "te", "upgrade"];
        if self.sources.headers.is_empty() {
            return Ok(());
        }

        for listed in received.headers().get_all(CONNECTION).iter().flat_map(header_values::items) {
            let name = listed.to_ascii_lowercase();
            if self.sources.headers.contains(&name) && !HOP_BY_HOP.contains(&name.as_str()) {
                return Err(Rejection::Malformed { why: "Connection names a header that the route reads" });
            }
        }
        Ok(())
    }

    pub(crate) fn headers_read(&self) -> &BTreeSet<String> {
        &self.sources.headers
    }

    /// Whether a quota must wait until the caller and the body are known.
    pub(crate) fn delays(&self, quota: &QuotaName) -> bool {
        let Some(expressions) = self.of_quota(quota) else { return false };
        let is_late = |program: &Expression| self.sources.is_late(program.reads());
        expressions.counts_templated_header || expressions.programs().any(is_late)
    }

    fn of_quota(&self, quota: &QuotaName) -> Option<&QuotaExpressions> {
        self.quotas.iter().find(|expressions| expressions.quota == *quota)
    }
}

impl CompiledRule {
    /// A maintenance page is for every client, also for one without a credential or while the auth service is
    /// down. So a rule with its own response comes first, if it can.
    fn is_early(&self, sources: &AttributeSources) -> bool {
        self.response.is_some() && !sources.is_late(self.rule.program.reads())
    }
}

/// A rule on the body cannot see the messages of a tunnel, so its route gets no upgrades from its profile. It
/// keeps those that `upgrades` lists.
pub fn with_effective_upgrades(route: &Route) -> Cow<'_, Route> {
    if route.require.is_empty() || !route.upgrades.is_empty() || !route.allows_upgrades() {
        return Cow::Borrowed(route);
    }

    let rules = route.expressions().filter(|(key, _)| matches!(key, ExpressionKey::Rule(_)));
    if !Programs::compile(rules).valid().any(|rule| rule.reads().json) {
        return Cow::Borrowed(route);
    }
    let mut route = route.clone();
    route.ignore_defaults.push(DefaultKey::Upgrades);
    Cow::Owned(route)
}

fn value_of(route: &Route, name: &str, programs: &Programs) -> Result<NamedProgram, RouteError> {
    let source = route.values.get(name).ok_or_else(|| RouteError::undefined("value", name))?;
    Ok(NamedProgram { name: name.into(), program: programs.get(ExpressionKey::Value(name), source)? })
}

fn json_bytes_max(route: &Route) -> u64 {
    let own = route.body_bytes_max.map(|bytes_max| bytes_max.min(JSON_BYTES_MAX));
    match (&route.meter, &route.contract) {
        (Some(meter), _) if meter.is_llm() => meter.body_bytes_max,
        (_, Some(contract)) => contract.body_bytes_max.max(own.unwrap_or(0)),
        _ => own.unwrap_or(JSON_BYTES_DEFAULT),
    }
}

fn reads_address(reads: &Reads) -> bool {
    reads.address || reads.headers.iter().any(|name| is_address_header(name))
}

#[cfg(test)]
mod tests;
