//! One listener of a Gateway. It becomes a virtual host of the configuration's listener for its port.

use std::collections::BTreeMap;

use config::ids::ListenerName;
use serde_json::{Value, json};

use super::protocol::{Protocol, conflict};
use crate::budget::LimitExceeded;
use crate::builder::{Builder, ListenerMode};
use crate::cert_manager;
use crate::condition::{self, ACCEPTED, CONFLICTED, Cause, PROGRAMMED, RESOLVED_REFS, StatusCondition};
use crate::hosts::ANY;
use crate::kind::GATEWAY_GROUP;
use crate::object::{Kind, Object, ObjectKey, Objects};
use crate::spec::gateway::{FromNamespaces, GatewayBody, ListenerSpec};
use crate::spec::{Isolated, ObjectRef, refers_to};

const NAME_LABEL: &str = "kubernetes.io/metadata.name";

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
    /// The hosts of the HTTPS listeners on its port, whether or not they are valid.
    pub https_hosts: Vec<&'a str>,
    conflict: Option<Cause>,
    unresolved: Vec<Cause>,
    kinds: Vec<Kind>,
    certificates: Vec<String>,
}

impl<'a> GatewayListener<'a> {
    pub(super) fn new(
        gateway: &Object,
        body: &'a GatewayBody,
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
        let mut kinds = resolve_route_kinds(spec, &mut unresolved);
        if conflict.is_some() && !Protocol::of(spec).is_some_and(Protocol::is_http) {
            kinds.clear();
        }

        // The API requires the reason `ProtocolConflict` for two TLS modes on one port.
        let invalid = validate(spec, body, builder).err();
        let rejection = if Protocol::of(spec) == Some(Protocol::TlsTerminate) {
            conflict.clone().or(invalid)
        } else {
            invalid.or_else(|| conflict.clone())
        };
        let https = body.listeners.iter().filter(|other| other.port == spec.port && is_https(other));

        Self {
            spec,
            rejection,
            https_hosts: https.map(host_of).collect(),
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
        host_of(self.spec)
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

    let mut kinds = Protocol::of(spec).map_or(&[][..], Protocol::route_kinds).to_vec();
    if !requested.is_empty() {
        kinds.retain(|kind| requested.contains(&Some(*kind)));
    }

    if !requested.iter().all(|kind| kind.is_some_and(|kind| kinds.contains(&kind))) {
        unresolved.push(Cause::new(
            "InvalidRouteKinds",
            "HTTP and HTTPS listeners support HTTPRoute and GRPCRoute, TLS listeners in the mode Passthrough \
             support TLSRoute, and TCP listeners support TCPRoute.",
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
    let mut accepted = group.iter().filter(|listener| listener.rejection.is_none());
    let mode = accepted.find_map(|listener| match Protocol::of(listener.spec)? {
        Protocol::Http => Some(ListenerMode::Http),
        Protocol::Https => Some(ListenerMode::Https),
        _ => None,
    });

    let port = group[0].spec.port.get();
    let name = builder.open_listener(Some(gateway), port, mode.unwrap_or(ListenerMode::Tcp))?;
    for listener in group {
        let certificates =
            if listener.rejection.is_none() { listener.certificates.clone() } else { Vec::new() };
        builder.add_virtual_host(&name, &gateway.namespace, listener.host(), certificates)?;
        if listener.rejection.is_none() && Protocol::of(listener.spec) == Some(Protocol::TlsPassthrough) {
            builder.pass_through(&name, listener.host());
        }
    }
    Ok(name)
}

fn host_of(spec: &ListenerSpec) -> &str {
    spec.hostname.as_ref().map_or(ANY, |hostname| &hostname.0)
}

fn is_https(spec: &ListenerSpec) -> bool {
    spec.protocol == "HTTPS"
}

fn validate(spec: &ListenerSpec, gateway: &GatewayBody, builder: &Builder<'_>) -> Result<(), Cause> {
    let Some(protocol) = Protocol::of(spec) else {
        return Err(Cause::new(
            "UnsupportedProtocol",
            format_args!("Protocol {} is not supported. Use HTTP, HTTPS, TLS or TCP.", spec.protocol),
        ));
    };
    if protocol == Protocol::TlsTerminate {
        return Err(Cause::unsupported("The protocol TLS needs `tls.mode: Passthrough`."));
    }
    if protocol == Protocol::Tcp && spec.hostname.is_some() {
        return Err(Cause::unsupported("A TCP listener has no `hostname`. Use the protocol TLS."));
    }

    if is_https(spec) && gateway.tls.validates_clients_on(spec.port.get()) {
        return Err(Cause::unsupported("Client certificate validation (`tls.frontend`) is not supported."));
    }
    if let Some(tls) = &spec.tls {
        let terminates = is_https(spec) && tls.mode.as_ref().is_none_or(|mode| mode == "Terminate");
        if !terminates && protocol != Protocol::TlsPassthrough {
            return Err(Cause::unsupported(
                "`tls` needs the protocol HTTPS and the mode Terminate, or TLS and Passthrough.",
            ));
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
            if builder.settings.is_namespaced && selector.keys().any(|key| key != NAME_LABEL) =>
        {
            Err(Cause::unsupported(format_args!(
                "With `controller.watchNamespaces`, the labels of namespaces are unknown. Select them by \
                 {NAME_LABEL}."
            )))
        }
        _ => Ok(()),
    }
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
