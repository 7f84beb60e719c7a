//! One listener of a Gateway. It becomes a virtual host of the configuration's listener for its port.

use std::collections::BTreeMap;

use config::ids::ListenerName;
use serde_json::{Value, json};

use crate::budget::LimitExceeded;
use crate::builder::Builder;
use crate::cert_manager;
use crate::condition::{self, ACCEPTED, CONFLICTED, Cause, PROGRAMMED, RESOLVED_REFS, StatusCondition};
use crate::hosts::ANY;
use crate::input::Settings;
use crate::kind::GATEWAY_GROUP;
use crate::object::{Kind, Object, ObjectKey, Objects};
use crate::spec::gateway::{FromNamespaces, GatewayBody, ListenerSpec};
use crate::spec::{Isolated, ObjectRef, refers_to};

const NAME_LABEL: &str = "kubernetes.io/metadata.name";
const ROUTE_KINDS: [Kind; 2] = [Kind::HttpRoute, Kind::GrpcRoute];

pub(crate) struct GatewayListener<'a> {
    pub spec: &'a ListenerSpec,
    /// Why it is not accepted.
    pub rejection: Option<Cause>,
    /// The listener of the configuration, if routes are served on it.
    pub serving: Option<ListenerName>,
    /// Why a node has not opened the port.
    pub node_failure: Option<Cause>,
    pub attached_routes: usize,
    /// The oldest accepted route that lists each host name.
    pub first_routes: BTreeMap<String, ObjectKey>,
    conflict: Option<Cause>,
    unresolved: Vec<Cause>,
    kinds: Vec<Kind>,
    certificates: Vec<String>,
}

impl<'a> GatewayListener<'a> {
    pub(super) fn new(
        gateway: &Object,
        body: &GatewayBody,
        spec: &'a ListenerSpec,
        builder: &mut Builder<'_>,
    ) -> Self {
        let conflict = conflict(spec, &body.listeners);
        let mut unresolved = Vec::new();

        let certificates = resolve_certificates(gateway, spec, &mut unresolved, builder);
        if let Some(host) = &spec.hostname {
            builder.check_certificate_hosts(gateway, &host.0, &certificates);
            cert_manager::check_solver_host(gateway, &host.0, builder);
        }
        let kinds = resolve_route_kinds(spec, &mut unresolved);

        Self {
            spec,
            rejection: validate(spec, body, builder.settings).err().or_else(|| conflict.clone()),
            serving: None,
            node_failure: None,
            attached_routes: 0,
            first_routes: BTreeMap::new(),
            conflict,
            unresolved,
            kinds,
            certificates,
        }
    }

    pub(crate) fn host(&self) -> &'a str {
        self.spec.hostname.as_ref().map_or(ANY, |hostname| &hostname.0)
    }

    /// Evaluates `allowedRoutes`.
    pub(crate) fn allows(&self, gateway: &ObjectKey, route: &ObjectKey, objects: &Objects) -> bool {
        let label = |key: &str| match key {
            NAME_LABEL => Some(route.namespace.as_str()),
            _ => objects
                .get(Kind::Namespace, "", &route.namespace)?
                .metadata
                .labels
                .get(key)
                .map(String::as_str),
        };
        let namespaces = &self.spec.allowed_routes.namespaces;
        let allows_namespace = match (namespaces.from, &namespaces.selector) {
            (FromNamespaces::All, _) => true,
            (FromNamespaces::Same, _) => route.namespace == gateway.namespace,
            (FromNamespaces::Selector, Some(Isolated(Ok(selector)))) => selector.matches(label),
            (FromNamespaces::Selector, _) => false,
        };
        allows_namespace && self.kinds.contains(&route.kind)
    }

    /// Returns its entry of `status.listeners`, and reports its problems.
    pub(super) fn status(&self, gateway: &Object, builder: &mut Builder<'_>) -> Value {
        let name = &self.spec.name;
        for cause in self.rejection.iter().chain(&self.unresolved).chain(&self.node_failure) {
            builder.report(gateway, [&cause.within(format_args!("Listener {name}"))]);
        }

        let invalid =
            self.serving.is_none().then(|| Cause::new("Invalid", "The listener or its Gateway is invalid."));
        let mut conditions = vec![
            StatusCondition::unless(ACCEPTED, self.rejection.as_ref()),
            StatusCondition::unless(RESOLVED_REFS, self.unresolved.first()),
            StatusCondition::unless(PROGRAMMED, invalid.as_ref().or(self.node_failure.as_ref())),
        ];
        if let Some(cause) = self.conflict.clone() {
            conditions.push(StatusCondition { r#type: CONFLICTED, status: true, cause });
        }

        let current =
            condition::items(&gateway.status["listeners"]).iter().find(|entry| entry["name"] == *name);
        let conditions =
            condition::merge(gateway, current.unwrap_or(&Value::Null), conditions, builder.observed);
        let kinds = self.kinds.iter().map(|kind| json!({"group": kind.group(), "kind": kind.name()}));
        json!({
            "name": name,
            "supportedKinds": Value::from_iter(kinds),
            "attachedRoutes": self.attached_routes,
            "conditions": conditions,
        })
    }
}

/// The stored names of an HTTPS listener's certificates. Adds the unusable references to `unresolved`.
fn resolve_certificates(
    gateway: &Object,
    spec: &ListenerSpec,
    unresolved: &mut Vec<Cause>,
    builder: &mut Builder<'_>,
) -> Vec<String> {
    if !is_https(spec) {
        return Vec::new();
    }

    let references = spec.tls.as_ref().map_or(&[][..], |tls| &tls.certificate_refs);
    if references.is_empty() {
        unresolved
            .push(Cause::new("InvalidCertificateRef", "An HTTPS listener needs `tls.certificateRefs`."));
    }

    let mut certificates = Vec::new();
    for reference in references {
        match certificate(gateway, reference, builder) {
            Ok(name) => certificates.push(name),
            Err(cause) => unresolved.push(cause),
        }
    }
    certificates
}

/// The kinds of routes that may attach to a listener. Adds a cause to `unresolved` if it requests another
/// kind.
fn resolve_route_kinds(spec: &ListenerSpec, unresolved: &mut Vec<Cause>) -> Vec<Kind> {
    let requested = spec.allowed_routes.kinds.iter();
    let requested: Vec<_> = requested
        .map(|entry| Kind::in_group(entry.group.as_deref().unwrap_or(GATEWAY_GROUP), &entry.kind))
        .collect();

    let mut kinds = if has_supported_protocol(spec) { ROUTE_KINDS.to_vec() } else { Vec::new() };
    if !requested.is_empty() {
        kinds.retain(|kind| requested.contains(&Some(*kind)));
    }

    if !requested.iter().all(|kind| kind.is_some_and(|kind| kinds.contains(&kind))) {
        unresolved.push(Cause::new(
            "InvalidRouteKinds",
            "Only HTTPRoute and GRPCRoute are supported, on HTTP and HTTPS listeners.",
        ));
    }
    kinds
}

/// Opens each port that has an accepted listener.
pub(super) fn open_all(
    gateway: &ObjectKey,
    listeners: &mut [GatewayListener<'_>],
    builder: &mut Builder<'_>,
) {
    let mut by_port: BTreeMap<u16, Vec<_>> = BTreeMap::new();
    for listener in listeners {
        by_port.entry(listener.spec.port.get()).or_default().push(listener);
    }

    for mut group in by_port.into_values() {
        // Accepted listeners come first.
        group.sort_by_key(|listener| listener.rejection.is_some());
        if group[0].rejection.is_some() {
            continue;
        }

        let opened = open_port(gateway, &group, builder);
        for listener in group.into_iter().filter(|listener| listener.rejection.is_none()) {
            let lacks_certificate = is_https(listener.spec) && listener.certificates.is_empty();
            match &opened {
                Err(error) => listener.rejection = Some(Cause::new("PortUnavailable", error)),
                Ok(_) if lacks_certificate || listener.kinds.is_empty() => {}
                Ok(name) => {
                    listener.serving = Some(name.clone());
                    let failure = builder.observed.failed_listeners.get(name.as_str());
                    listener.node_failure = failure.map(|why| Cause::new("Pending", why));
                }
            }
        }
    }
}

/// An invalid listener gets its virtual host too, so that its requests do not reach the routes of a wider
/// listener.
fn open_port(
    gateway: &ObjectKey,
    group: &[&mut GatewayListener<'_>],
    builder: &mut Builder<'_>,
) -> Result<ListenerName, LimitExceeded> {
    let name = builder.open_listener(Some(gateway), group[0].spec.port.get(), is_https(group[0].spec))?;
    for listener in group {
        let certificates =
            if listener.rejection.is_none() { listener.certificates.clone() } else { Vec::new() };
        builder.add_virtual_host(&name, &gateway.namespace, listener.host(), certificates)?;
    }
    Ok(name)
}

fn is_https(spec: &ListenerSpec) -> bool {
    spec.protocol == "HTTPS"
}

fn has_supported_protocol(spec: &ListenerSpec) -> bool {
    spec.protocol == "HTTP" || is_https(spec)
}

fn validate(spec: &ListenerSpec, gateway: &GatewayBody, settings: &Settings) -> Result<(), Cause> {
    if !has_supported_protocol(spec) {
        return Err(Cause::new(
            "UnsupportedProtocol",
            format_args!("Protocol {} is not supported. Use HTTP or HTTPS.", spec.protocol),
        ));
    }

    if is_https(spec) && gateway.tls.validates_clients_on(spec.port.get()) {
        return Err(Cause::unsupported("Client certificate validation (`tls.frontend`) is not supported."));
    }
    if let Some(tls) = &spec.tls {
        if !is_https(spec) || tls.mode.as_ref().is_some_and(|mode| mode != "Terminate") {
            return Err(Cause::unsupported("`tls` needs the protocol HTTPS and the mode Terminate."));
        }
        if let Some(option) = tls.options.keys().next() {
            return Err(Cause::unsupported(format_args!("The TLS option {option} is not supported.")));
        }
    }

    let namespaces = &spec.allowed_routes.namespaces;
    match (namespaces.from, &namespaces.selector) {
        (FromNamespaces::Selector, None) => Err(Cause::unsupported("`from: Selector` needs a `selector`.")),
        (FromNamespaces::Selector, Some(Isolated(Err(error)))) => Err(Cause::unsupported(error)),
        (FromNamespaces::Selector, Some(Isolated(Ok(selector))))
            if settings.is_namespaced && selector.keys().any(|key| key != NAME_LABEL) =>
        {
            Err(Cause::unsupported(format_args!(
                "With `controller.watchNamespaces`, the labels of namespaces are unknown. Select them by \
                 {NAME_LABEL}."
            )))
        }
        _ => Ok(()),
    }
}

fn conflict(spec: &ListenerSpec, all: &[ListenerSpec]) -> Option<Cause> {
    let on_port = all.iter().filter(|other| other.port == spec.port && other.name != spec.name);
    let mut rivals = on_port.filter(|other| has_supported_protocol(spec) && has_supported_protocol(other));
    if let Some(other) = rivals.clone().find(|other| other.protocol != spec.protocol) {
        return Some(Cause::new(
            "ProtocolConflict",
            format_args!("Listener {} uses the same port for {}.", other.name, other.protocol),
        ));
    }
    let other = rivals.find(|other| other.hostname == spec.hostname)?;
    Some(Cause::new(
        "HostnameConflict",
        format_args!("Listener {} has the same port and host name.", other.name),
    ))
}

fn certificate(gateway: &Object, reference: &ObjectRef, builder: &mut Builder<'_>) -> Result<String, Cause> {
    if !refers_to(Kind::Secret, &reference.group, &reference.kind) {
        return Err(Cause::new(
            "InvalidCertificateRef",
            format_args!("Certificate {} must be a Secret of the core group.", reference.name),
        ));
    }
    let namespace = reference.namespace.as_ref().unwrap_or(&gateway.key.namespace);
    builder.grants.check(&gateway.key, Kind::Secret, namespace, &reference.name)?;
    builder
        .certificate(gateway, namespace, &reference.name)
        .map_err(|error| Cause::new("InvalidCertificateRef", error))
}
