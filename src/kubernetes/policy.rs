//! RoutePolicy: the protections and limits of a route, limited to what `teams` grants to its namespace.

mod audiences;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::access::{Access, ForwardAuth};
use config::diagnostic::{Checked, Diagnostic};
use config::expressions::{ExpressionSource, MissingGrant, NamedExpressions, Rules};
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::ip_restriction::IpRestriction;
use config::quota::KeyPart;
use config::reader::nearest;
use config::route::{Charge, Route};
use config::suppression::Suppressions;
use config::team::Team;
use data_encoding::HEXLOWER;
use router::lint::Lints;
use router::policy::expressions::{InvalidExpression, Programs};
use serde_json::{Map, Value};

use crate::budget::{LimitExceeded, Portion, Resource};
use crate::builder::Builder;
use crate::condition::{self, ACCEPTED, Cause, StatusCondition};
use crate::input::CONTROLLER_NAME;
use crate::names;
use crate::object::{Kind, Object};
use crate::validation::{self, InvalidRoute, RouteValidator};

/// Names the policy of an Ingress, or the default for the rules of a route.
pub(crate) const POLICY_ANNOTATION: &str = "quorumgate.dev/policy";
/// Lists the IDs of the unsafe settings that a policy accepts, because the API server drops comments.
pub(crate) const SUPPRESSION_ANNOTATION: &str = "quorumgate.dev/suppress-warning";
/// The keys that `spec` may have. The last is a key of an upstream, and the others are those of a route.
pub(crate) const KEYS: [&str; 14] = [
    "access",
    "quotas",
    "ip_restriction",
    "forward_auth",
    "require",
    "values",
    "profile",
    "accept",
    "body_bytes_max",
    "request_buffering",
    "timeout",
    "stream_idle_timeout",
    "upgrades",
    "connections_max",
];
/// Those that follow the protections.
const TRAFFIC_KEYS: &[&str] = KEYS.split_at(6).1;
const CONNECTIONS_MAX: u64 = 65_536;
/// Distinct claims and identity headers per namespace. Nodes keep the claims with every cached token.
const IDENTITY_NAMES_MAX: usize = 64;
/// What compiling an expression counts as.
const EXPRESSION_VALIDATION_BYTES: usize = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PolicyError {
    #[error("It does not exist in this namespace.")]
    NotFound,
    #[error("`spec.{0}` is unknown. The keys are {keys}.", keys = KEYS.join(", "))]
    UnknownKey(String),
    #[error("`spec.access` is missing. Write `access: public` for routes without authentication.")]
    NoAccess,
    #[error("`{0}` has no value. Give it one, or remove it.")]
    NoValue(String),
    #[error("`spec.connections_max` must be a number from 1 to {CONNECTIONS_MAX}.")]
    ConnectionsMax,
    #[error(transparent)]
    Invalid(#[from] InvalidRoute),
    #[error("{0} To accept this, list the ID in the policy's annotation `{SUPPRESSION_ANNOTATION}`.")]
    Unsafe(InvalidRoute),
    #[error(transparent)]
    Expression(#[from] InvalidExpression),
    #[error(
        "{name} is not granted to this namespace. An operator can add it to `teams.{namespace}.{section}`."
    )]
    NotGranted { namespace: String, section: &'static str, name: String },
    #[error("Quota {0} is in `route_defaults`, so a policy cannot change its cost or its `when`.")]
    DefaultCost(QuotaName),
    #[error(
        "`identity_headers` cannot be combined with `forward_auth`, because other routes to that service \
         would lose these headers."
    )]
    SharedIdentityHeaders,
    #[error("The policies of a namespace may name at most {IDENTITY_NAMES_MAX} claims and identity headers.")]
    TooManyNames,
    #[error(
        "`spec.{0}` cannot apply to connections, which the gateway does not read. They can have `access: \
         public`, `ip_restriction` and `quotas`."
    )]
    NeedsHttp(String),
    #[error("An annotation also sets `{0}`. Remove one of them.")]
    AlsoInAnnotation(String),
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
}

impl PolicyError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::NotFound => "PolicyNotFound",
            Self::NotGranted { .. } => "RefNotPermitted",
            Self::Unsafe(_) => "UnsafePolicy",
            _ => "InvalidPolicy",
        }
    }
}

/// A valid policy.
pub(crate) struct Policy {
    /// Of its `spec`.
    pub digest: String,
    /// The size of its `spec`.
    pub bytes: usize,
    /// The definitions that it refers to.
    pub context: GatewayConfiguration,
    /// Its keys that override the profile, in the syntax of a route.
    pub traffic: Map<String, Value>,
    pub connections_max: Option<u64>,
    access: Access,
    /// Includes those of `route_defaults`.
    charges: Vec<Charge>,
    ip_restriction: Option<IpRestriction>,
    forward_auth: Option<Box<ForwardAuth>>,
    /// These two include those of `route_defaults`.
    require: Rules,
    values: NamedExpressions,
    /// Keeps its expressions compiled for the validation of each route.
    programs: Programs,
}

impl Policy {
    /// The policy of rules that name none.
    pub(crate) fn public(validator: &RouteValidator) -> Self {
        let defaults = validator.base.route_defaults.as_ref();
        Self {
            digest: "public".to_owned(),
            bytes: 0,
            context: validator.context(BTreeSet::new()),
            traffic: Map::new(),
            connections_max: None,
            access: Access::Public,
            charges: validator.default_charges().to_vec(),
            ip_restriction: None,
            forward_auth: None,
            require: defaults.map_or_default(|defaults| defaults.require.clone()),
            values: defaults.map_or_default(|defaults| defaults.values.clone()),
            programs: Programs::compile(defaults.into_iter().flat_map(|defaults| defaults.expressions())),
        }
    }

    /// `suppressed` is the value of [`SUPPRESSION_ANNOTATION`].
    fn parse(spec: &Value, suppressed: &str, validator: &RouteValidator) -> Result<Self, PolicyError> {
        let keys = spec.as_object().ok_or(PolicyError::NoAccess)?;
        if let Some(unknown) = keys.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return Err(PolicyError::UnknownKey(unknown.clone()));
        }
        if !keys.contains_key("access") {
            return Err(PolicyError::NoAccess);
        }
        if let Some(key) = key_without_value(spec) {
            return Err(PolicyError::NoValue(key.clone()));
        }

        let mut keys = keys.clone();
        let connections_max = match keys.remove("connections_max").map(|value| value.as_u64()) {
            None => None,
            Some(Some(count @ 1..=CONNECTIONS_MAX)) => Some(count),
            Some(_) => return Err(PolicyError::ConnectionsMax),
        };
        let mut traffic = keys.clone();
        traffic.retain(|key, _| TRAFFIC_KEYS.contains(&key.as_str()));

        let context = validator.context(strings(spec).into_iter().collect());
        if let Some(defaults) = &validator.base.route_defaults {
            inherit(&mut keys, "require", &defaults.require, config::export::rule_value);
            inherit(&mut keys, "values", &defaults.values, |source| source.as_str().into());
        }
        // Each route gets an `accept` that suits its auth service, so the profile's list must not be linted.
        keys.entry("accept").or_insert_with(|| Value::Array(Vec::new()));
        let Checked { value: mut document, mut warnings } = validation::parse_keys(&context, &keys)?;
        let programs = Programs::compile(document.routes[0].expressions());
        for (key, source) in document.routes[0].expressions() {
            programs.get(key, source)?;
        }

        warnings.extend(audiences::check(&document.routes[0], &document.issuers, &programs));
        let suppressions = Suppressions::read(&as_comments(suppressed), &document.routes);
        let lints = Lints::of(&document, &programs, warnings, &suppressions);
        if let Some(finding) = lints.unsafe_settings.into_iter().find(|finding| is_own(finding, spec)) {
            return Err(PolicyError::Unsafe(InvalidRoute::of_policy(finding)));
        }

        let Route { access, charges: own, ip_restriction, forward_auth, require, values, .. } =
            document.routes.remove(0);
        if forward_auth.is_some()
            && access.credentials().is_some_and(|access| !access.identity_headers.is_empty())
        {
            return Err(PolicyError::SharedIdentityHeaders);
        }

        let mut charges = validator.default_charges().to_vec();
        for charge in own {
            match charges.iter().find(|default| default.quota == charge.quota) {
                None => charges.push(charge),
                Some(default) if *default == charge => {}
                Some(_) => return Err(PolicyError::DefaultCost(charge.quota)),
            }
        }

        let text = spec.to_string();
        let digest = HEXLOWER.encode(&names::digest(&[&text]));
        Ok(Self {
            digest,
            bytes: text.len(),
            context,
            traffic,
            connections_max,
            access,
            charges,
            ip_restriction,
            forward_auth,
            require,
            values,
            programs,
        })
    }

    /// Keeps the protections that the route has from annotations.
    pub(crate) fn apply(&self, route: &mut Route) {
        if self.access != Access::Public {
            route.access = self.access.clone();
        }
        route.charges.splice(..0, self.charges.iter().cloned());
        route.ip_restriction = self.ip_restriction.clone().or(route.ip_restriction.take());
        route.forward_auth = self.forward_auth.clone().or(route.forward_auth.take());
        route.require.extend(self.require.clone());
        route.values.extend(self.values.clone());
    }

    /// The keys whose value it would replace in a route.
    pub(crate) fn restrictions(&self) -> impl Iterator<Item = &'static str> {
        let keys = [
            ("access", self.access != Access::Public),
            ("ip_restriction", self.ip_restriction.is_some()),
            ("forward_auth", self.forward_auth.is_some()),
        ];
        keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(crate) fn has_auth_service(&self) -> bool {
        self.forward_auth.is_some() || self.access.issuer_service(&self.context.issuers).is_some()
    }

    pub(crate) fn has_identity_headers(&self) -> bool {
        self.access.credentials().is_some_and(|access| !access.identity_headers.is_empty())
    }

    /// One of its quotas that counts each route separately.
    pub(crate) fn quota_per_route(&self) -> Option<&QuotaName> {
        let mut quotas = self.charges.iter().filter_map(|charge| self.context.quota(charge.quota.as_str()));
        quotas.find(|quota| quota.key.contains(&KeyPart::Route)).map(|quota| &quota.name)
    }

    fn identity_names(&self) -> impl Iterator<Item = String> {
        let access = self.access.credentials().into_iter();
        let own = access.flat_map(|access| {
            access.claims().map(str::to_owned).chain(access.identity_headers.keys().cloned())
        });
        let own = own.chain(self.programs.claims().map(str::to_owned));
        own.chain(self.forward_auth.iter().flat_map(|forward_auth| forward_auth.copy_headers.clone()))
    }
}

/// Adds the default rules or values that `keys` does not redefine.
fn inherit<T>(
    keys: &mut Map<String, Value>,
    section: &str,
    defaults: &BTreeMap<String, T>,
    written: fn(&T) -> Value,
) {
    for (name, default) in defaults {
        if let Value::Object(own) = keys.entry(section).or_insert_with(|| Value::Object(Map::new())) {
            own.entry(name.as_str()).or_insert_with(|| written(default));
        }
    }
}

fn as_comments(ids: &str) -> String {
    let ids = ids.split([',', ' ', '\n']).filter(|id| !id.is_empty());
    ids.flat_map(|id| ["# suppress-warning: ", id, "\n"]).collect()
}

/// Whether the finding is about the policy itself. An issuer's settings and an inherited rule belong to the
/// base configuration, which a namespace cannot correct, and whose operator may have accepted the finding.
fn is_own(finding: &Diagnostic, spec: &Value) -> bool {
    match finding.path.split('.').collect::<Vec<_>>()[..] {
        ["routes[0]", section @ ("require" | "values"), name, ..] => spec[section].get(name).is_some(),
        // A route that admits every account of a public issuer is reported at that issuer's URL.
        ["routes[0]", ..] | ["issuers", .., "issuer"] => true,
        _ => false,
    }
}

fn count_expressions(spec: &Value) -> usize {
    let named = |section: &str| spec[section].as_object().map_or(0, Map::len);
    let conditions = condition::items(&spec["quotas"]).iter().filter(|charge| charge.get("when").is_some());
    named("require") + named("values") + conditions.count()
}

/// Whether `key` is [`POLICY_ANNOTATION`] or a misspelling of it. Ignoring either would leave routes public.
pub(crate) fn resembles_annotation(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let prefix = key.split('/').next().unwrap_or_default();
    prefix.contains("quorumgate") || nearest(&key, [POLICY_ANNOTATION]).is_some()
}

/// The policy that the annotation of a route names.
pub(crate) fn annotated(object: &Object) -> Result<Option<&String>, Cause> {
    let annotations = &object.metadata.annotations;
    match annotations.keys().find(|key| *key != POLICY_ANNOTATION && resembles_annotation(key)) {
        Some(key) => Err(Cause::unsupported(format_args!(
            "The annotation `{key}` is unknown. Write `{POLICY_ANNOTATION}`."
        ))),
        None => Ok(annotations.get(POLICY_ANNOTATION)),
    }
}

/// Whether the object has the annotation in any spelling.
pub(crate) fn is_annotated(object: &Object) -> bool {
    !matches!(annotated(object), Ok(None))
}

/// A template with a missing variable leaves such a key, which would lift a restriction.
fn key_without_value(value: &Value) -> Option<&String> {
    value
        .as_object()?
        .iter()
        .find_map(|(key, value)| if value.is_null() { Some(key) } else { key_without_value(value) })
}

fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(entries) => entries.values().flat_map(strings).collect(),
        other => other.as_str().into_iter().collect(),
    }
}

impl Builder<'_> {
    /// Validates all policies, and sets their statuses.
    pub(crate) fn add_policies(&mut self) {
        // A policy has no class, so all installations of a cluster see it. They must not overwrite each
        // other's condition.
        let r#type = match self.settings.controller_name.as_str() {
            CONTROLLER_NAME => ACCEPTED.to_owned(),
            other => format!("{}/{ACCEPTED}", names::dns_label(&[other])),
        };
        let mut identity_names = BTreeMap::new();
        let mut expressions = BTreeSet::from_iter(self.base.expressions().map(|(_, source)| source.clone()));
        for object in self.objects.oldest_first(&[Kind::RoutePolicy]) {
            let own_names = identity_names.entry(&object.key.namespace).or_default();
            let policy = self.accept_policy(object, own_names, &mut expressions);
            let problem = policy.as_ref().err().map(|error| Cause::new(error.reason(), error));
            self.report(object, &problem);
            let accepted =
                StatusCondition { r#type: &r#type, ..StatusCondition::unless(ACCEPTED, problem.as_ref()) };
            let conditions = condition::merge(object, &object.status, vec![accepted], self.observed);
            self.set_status(object, condition::status_with(object, [("conditions", conditions)]));
            self.policies.insert(object.key.clone(), policy);
        }
    }

    fn accept_policy(
        &mut self,
        object: &Object,
        identity_names: &mut BTreeSet<String>,
        expressions: &mut BTreeSet<ExpressionSource>,
    ) -> Result<Arc<Policy>, PolicyError> {
        let spec = &self.with_current_quota_names(object);
        let text = spec.to_string();
        let suppressed = object.metadata.annotations.get(SUPPRESSION_ANNOTATION).map_or("", String::as_str);
        let bytes = text.len() + suppressed.len() + count_expressions(spec) * EXPRESSION_VALIDATION_BYTES;
        self.budget.take(&object.key.namespace, Portion::Half, &[(Resource::ValidationBytes, bytes)])?;
        let policy = self.memos.policies.get(names::digest(&[&text, suppressed]), || {
            Policy::parse(spec, suppressed, self.validator).map(Arc::new)
        })?;
        self.check_grants(&object.key.namespace, &policy)?;
        let added: BTreeSet<String> =
            policy.identity_names().filter(|name| !identity_names.contains(name)).collect();
        if identity_names.len() + added.len() > IDENTITY_NAMES_MAX {
            return Err(PolicyError::TooManyNames);
        }

        // Nodes compile equal expressions once, so only the first policy that has one pays for it.
        let new = Vec::from_iter(policy.programs.sources().filter(|it| !expressions.contains(*it)).cloned());
        if !new.is_empty() {
            self.budget.take(&object.key.namespace, Portion::Half, &[(Resource::Expressions, new.len())])?;
        }
        expressions.extend(new);
        identity_names.extend(added);
        Ok(policy)
    }

    /// The `spec` of a policy. It follows `renamed_from`, because a quota and its policies cannot be changed
    /// at the same moment.
    fn with_current_quota_names(&mut self, object: &Object) -> Value {
        let mut spec = object.raw_spec().clone();
        let base = self.base;
        let charges = match spec.get_mut("quotas") {
            Some(Value::Array(charges)) => charges.as_mut_slice(),
            other => other.map_or_default(std::slice::from_mut),
        };
        for charge in charges {
            let name = if charge.get("quota").is_some() { &mut charge["quota"] } else { charge };
            let Some(old) = name.as_str().filter(|name| base.quota(name).is_none()) else { continue };
            if let Some(quota) = base.quotas.iter().find(|quota| quota.original_name().as_str() == old) {
                self.warn(
                    object,
                    "RenamedQuota",
                    format_args!("Quota {old} has been renamed. Write {} instead.", quota.name),
                );
                *name = quota.name.as_str().into();
            }
        }
        spec
    }

    /// Only listed names count. Namespaces come and go, so `shop-api-daily` could be named after `shop` or
    /// after `shop-api`.
    fn check_grants(&self, namespace: &str, policy: &Policy) -> Result<(), PolicyError> {
        let team = self.team(namespace);
        let check = |section, name: &str, is_granted: &dyn Fn(&Team) -> bool| {
            if team.is_some_and(is_granted) {
                return Ok(());
            }
            Err(PolicyError::NotGranted { namespace: namespace.to_owned(), section, name: name.to_owned() })
        };

        // The default charges come first, and need no grant.
        for charge in &policy.charges[self.validator.default_charges().len()..] {
            let credit =
                policy.context.quota(charge.quota.as_str()).and_then(|quota| quota.overflow.as_ref());
            for name in [&charge.quota].into_iter().chain(credit) {
                check("quotas", name.as_str(), &|team| team.quotas.contains(name))?;
            }
        }
        if policy.access.is_optional() {
            // Anonymous callers skip these default quotas.
            let defaults = self.validator.default_charges().iter().map(|charge| &charge.quota);
            for name in defaults.filter(|name| policy.context.needs_identity(name.as_str())) {
                check("quotas", name.as_str(), &|team| team.quotas.contains(name))?;
            }
        }

        if let Some(access) = policy.access.credentials() {
            for name in &access.issuers {
                check("issuers", name.as_str(), &|team| team.issuers.contains(name))?;
            }
            if let Some(name) = &access.login_client {
                check("login_clients", name, &|team| team.login_clients.contains(name))?;
            }
        }
        if let Some(ForwardAuth { upstream, .. }) = policy.forward_auth.as_deref() {
            check("upstreams", upstream.as_str(), &|team| team.upstreams.contains(upstream))?;
        }

        if let Some(MissingGrant { section, name }) =
            self.base.redefined_default(&policy.require, &policy.values, None, team)
        {
            return Err(PolicyError::NotGranted { namespace: namespace.to_owned(), section, name });
        }
        Ok(())
    }

    /// The namespace's team, if that restricts its endpoints.
    pub(crate) fn endpoint_grants(&self, namespace: &str) -> Option<&Team> {
        self.team(namespace)
            .filter(|team| !team.endpoint_hosts.is_empty() || !team.endpoint_networks.is_empty())
    }

    pub(crate) fn team(&self, name: &str) -> Option<&Team> {
        let teams = &self.base.teams;
        teams.binary_search_by(|team| team.name.as_str().cmp(name)).ok().map(|index| &teams[index])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_finding_about_the_base_configuration_is_not_the_policys_own() {
        let spec = json!({"access": "public", "require": {"own": "true"}});
        for (path, expected) in [
            ("routes[0]", true),
            ("routes[0].forward_auth.path", true),
            ("routes[0].require.own", true),
            ("routes[0].require.inherited", false),
            ("routes[0].values.inherited", false),
            ("issuers.main.service.path", false),
        ] {
            assert_eq!(is_own(&Diagnostic::unsafe_at(path, "", ""), &spec), expected, "{path}");
        }
    }
}
