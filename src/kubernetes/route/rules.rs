//! Converts the rules of an HTTPRoute or a GRPCRoute: matches, backends and timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::units::{parse_duration, show_duration};
use serde_json::{Value, json};

use crate::backend::{Backend, PortRef, Transport};
use crate::builder::Builder;
use crate::condition::Cause;
use crate::object::{Kind, Object, ObjectKey};
use crate::policy;
use crate::rule::{ListenerHosts, PathMatch, Rule, RuleMatch};
use crate::spec::route::{
    BackendRef, Filter, MatchSpec, MatchType, MethodSpec, PathMatchType, RouteBody, RuleBody, RuleSpec,
    Timeouts, ValueMatch,
};
use crate::spec::{Isolated, refers_to};

const TIMEOUT_MAX: Duration = Duration::from_hours(24);

/// Returns all rules, and the causes of the invalid ones by index.
pub(super) fn convert(
    object: &Object,
    body: &RouteBody,
    hosts: &ListenerHosts,
    unresolved: &mut Vec<Cause>,
    builder: &mut Builder<'_>,
) -> (Vec<Rule>, BTreeMap<usize, Cause>) {
    let default = if body.rules.is_empty() && object.key.kind == Kind::HttpRoute {
        Some(RuleSpec { name: None, matches: Vec::new(), body: Isolated(Ok(RuleBody::default())) })
    } else {
        None
    };

    let mut rules = Vec::new();
    let mut invalid = BTreeMap::new();
    let mut ids = BTreeSet::new();
    for (index, spec) in body.rules.iter().chain(&default).enumerate() {
        // The standard CRDs do not require unique names.
        let mut id = spec.name.clone().unwrap_or_else(|| index.to_string());
        if !ids.insert(id.clone()) {
            id = format!("{id}/{index}");
        }

        let matches = if spec.matches.is_empty() {
            vec![RuleMatch::default()]
        } else {
            spec.matches.iter().map(rule_match).collect()
        };
        let rule = Rule { id, hosts: hosts.clone(), matches, ..Rule::default() };

        let mut converter =
            RuleConverter { route: &object.key, builder, rule, unresolved: Vec::new(), warnings: Vec::new() };
        if let Err(cause) = converter.convert(object, spec) {
            invalid.insert(index, cause.within(format_args!("Rule {index}")));
            converter.rule.failure = Some(cause.message);
        }

        unresolved
            .extend(converter.unresolved.iter().map(|cause| cause.within(format_args!("Rule {index}"))));
        rules.push(converter.rule);
        for warning in converter.warnings {
            builder.warn(object, "UnsupportedValue", format_args!("Rule {index}: {warning}"));
        }
    }
    (rules, invalid)
}

pub(super) struct RuleConverter<'a> {
    pub route: &'a ObjectKey,
    builder: &'a Builder<'a>,
    pub rule: Rule,
    pub unresolved: Vec<Cause>,
    pub warnings: Vec<&'static str>,
}

impl RuleConverter<'_> {
    fn convert(&mut self, object: &Object, spec: &RuleSpec) -> Result<(), Cause> {
        // What cannot be read may be a restriction.
        self.rule.is_restricted = true;
        let default_policy = policy::annotated(object)?;
        let body = spec.body.0.as_ref().map_err(Cause::unsupported)?;
        if body.retry.is_some() || body.session_persistence.is_some() {
            self.warnings.push("`retry` and `sessionPersistence` are not supported, and have no effect.");
        }

        for reference in &body.backend_refs {
            let backend = self.backend(reference);
            self.rule.backends.push((backend, reference.weight.unwrap_or(1)));
        }
        if body.backend_refs.iter().any(|reference| !reference.filters.is_empty()) {
            return Err(Cause::unsupported(
                "Filters in `backendRefs` are not supported. Move them to the rule.",
            ));
        }

        // An `ExtensionRef` filter replaces the policy of the annotation.
        self.rule.is_restricted =
            body.filters.iter().any(|filter| matches!(filter, Filter::ExtensionRef { .. }));
        self.rule.policy = if self.rule.is_restricted { None } else { default_policy.cloned() };

        if !spec.matches.iter().all(|conditions| suits(conditions, self.route.kind)) {
            return Err(Cause::unsupported(format_args!(
                "A match has a field that {} does not have.",
                self.route.kind
            )));
        }
        let mut methods = self.rule.matches.iter().filter_map(|conditions| conditions.method.as_deref());
        if methods.any(|method| matches!(method, "TRACE" | "CONNECT")) {
            return Err(Cause::unsupported("The methods TRACE and CONNECT are not supported."));
        }

        self.apply_filters(&body.filters)?;
        if self.rule.responds_itself() {
            return Ok(());
        }

        if self.route.kind == Kind::GrpcRoute {
            // A stream is one body.
            self.set("body_bytes_max", json!("1024GiB"));
            self.set("stream_idle_timeout", json!("24h"));
        }
        self.apply_timeouts(&body.timeouts)
    }

    pub(super) fn set(&mut self, key: &str, value: Value) {
        self.rule.settings.insert(key.to_owned(), value);
    }

    /// Records the cause if the reference is invalid.
    pub(super) fn backend(&mut self, reference: &BackendRef) -> Option<Backend> {
        let transport = Transport::Http { tls: None };
        let backend = resolve(self.route, reference, transport, &mut self.rule.services, self.builder);
        let mut backend = backend.map_err(|cause| self.unresolved.push(cause)).ok()?;
        backend.is_http2 |= self.route.kind == Kind::GrpcRoute;
        Some(backend)
    }

    /// A request that timed out is not retried, so the shorter timeout decides. `0s` means none.
    fn apply_timeouts(&mut self, timeouts: &Timeouts) -> Result<(), Cause> {
        let mut durations = Vec::new();
        for text in timeouts.request.iter().chain(&timeouts.backend_request) {
            durations.push(
                parse_duration(text)
                    .map_err(|error| Cause::unsupported(format_args!("timeouts: {error}")))?,
            );
            self.set("ignore_defaults", json!(["timeout"]));
        }
        if let Some(shortest) = durations.into_iter().filter(|duration| !duration.is_zero()).min() {
            if shortest > TIMEOUT_MAX {
                self.warnings
                    .push("The timeout is lowered to the maximum of 24h. For longer streams, write `0s`.");
            }
            self.set("total_timeout", show_duration(shortest.min(TIMEOUT_MAX)).into());
        }
        Ok(())
    }
}

/// Adds the Service to `services` if the route may use it, whether or not it exists.
pub(super) fn resolve(
    route: &ObjectKey,
    reference: &BackendRef,
    transport: Transport,
    services: &mut Vec<ObjectKey>,
    builder: &Builder<'_>,
) -> Result<Backend, Cause> {
    let name = &reference.name;
    if !refers_to(Kind::Service, &reference.group, &reference.kind) {
        return Err(Cause::new(
            "InvalidKind",
            format_args!("Backend {name} must be a Service of the core group."),
        ));
    }
    let namespace = reference.namespace.as_ref().unwrap_or(&route.namespace);
    builder.grants.check(route, Kind::Service, namespace, name)?;
    services.push(ObjectKey::new(Kind::Service, namespace, name));

    let port = reference
        .port
        .ok_or_else(|| Cause::new("BackendNotFound", format_args!("Backend {name} needs a `port`.")))?;
    let backend = builder.backend(namespace, name, &PortRef::Number(port), transport);
    backend.map_err(|error| Cause::new(error.reason(), error))
}

fn suits(spec: &MatchSpec, kind: Kind) -> bool {
    match kind {
        Kind::GrpcRoute => {
            spec.path.is_none()
                && spec.query_params.is_empty()
                && !matches!(spec.method, Some(MethodSpec::Http(_)))
        }
        _ => !matches!(spec.method, Some(MethodSpec::Grpc(_))),
    }
}

fn rule_match(spec: &MatchSpec) -> RuleMatch {
    let path = spec.path.clone().unwrap_or_default();
    let value = path.value.unwrap_or_else(|| "/".to_owned());
    let mut converted = RuleMatch {
        path: match path.r#type {
            PathMatchType::Exact => PathMatch::Exact(value),
            PathMatchType::PathPrefix => PathMatch::Prefix(value),
            PathMatchType::RegularExpression => PathMatch::Regex(value),
        },
        headers: conditions(&spec.headers, str::to_ascii_lowercase),
        query: conditions(&spec.query_params, str::to_owned),
        ..RuleMatch::default()
    };
    match &spec.method {
        Some(MethodSpec::Http(method)) => converted.method = Some(method.clone()),
        Some(MethodSpec::Grpc(call)) => converted.path = PathMatch::Grpc(call.clone()),
        None => {}
    }
    converted
}

/// Of entries with equivalent names, the first counts.
fn conditions(entries: &[ValueMatch], normalize: fn(&str) -> String) -> BTreeMap<String, Value> {
    let mut conditions = BTreeMap::new();
    for entry in entries {
        conditions.entry(normalize(&entry.name)).or_insert_with(|| match entry.r#type {
            MatchType::Exact => json!(entry.value),
            MatchType::RegularExpression => json!({"regex": entry.value}),
        });
    }
    conditions
}
