//! Resolves the Services of an Ingress, and applies the annotations that concern their upstreams.

use serde_json::json;

use super::spec::IngressBackend;
use super::{Ingress, backend_tls};
use crate::backend::{Backend, Transport, Workload};
use crate::builder::Builder;
use crate::cert_manager;
use crate::object::{Kind, Object, ObjectKey};
use crate::rule::Rule;

/// Makes `rule` forward to `backend`. A canary may turn it into several rules, in order of precedence.
pub(super) fn forward(
    ingress: &Ingress,
    backend: &IngressBackend,
    mut rule: Rule,
    client_has_tls: bool,
    builder: &mut Builder<'_>,
) -> Vec<Rule> {
    let main = configured(ingress, ingress, backend, &rule, client_has_tls, builder);
    if let (Some(host), Some(main)) = (&ingress.annotations.upstream_host, &main) {
        rule.settings.entry("rewrite").or_insert_with(|| json!({}))["host"] = json!(host.of(&main.port));
    }
    rule.backends = vec![(main, 1)];

    // The main backend keeps the share of an invalid canary.
    if let Some(canary) = &backend.canary
        && let Some(policy) = &canary.ingress.annotations.canary
        && let Some(backend) =
            configured(ingress, &canary.ingress, &canary.backend, &rule, client_has_tls, builder)
    {
        return policy.apply(rule, backend);
    }
    vec![rule]
}

/// `owner` names the backend. It is `main` or its canary, which may only have its own load balancing.
fn configured(
    main: &Ingress,
    owner: &Ingress,
    backend: &IngressBackend,
    rule: &Rule,
    client_has_tls: bool,
    builder: &mut Builder<'_>,
) -> Option<Backend> {
    let mut backend = resolve(main, backend, &owner.object, client_has_tls, builder)?;
    backend.is_http2 |= main.annotations.is_grpc;
    backend.settings.extend(main.annotations.upstream.clone());

    if let Some(balance) = owner.annotations.upstream.get("balance") {
        backend.settings.insert("balance".into(), balance.clone());
    }
    if let Some(affinity) = main.annotations.affinity.as_ref().or(owner.annotations.affinity.as_ref()) {
        affinity.apply(rule, &mut backend);
    }
    if owner.annotations.uses_cluster_ip {
        use_cluster_ip(&mut backend, &owner.object, builder);
    }
    Some(backend)
}

/// `service-upstream`. The cluster IP of a Service without a selector can lead to any address, past
/// `endpoint_networks`.
fn use_cluster_ip(backend: &mut Backend, object: &Object, builder: &mut Builder<'_>) {
    let is_allowed = matches!(backend.workload, Workload::Pods { .. })
        || builder.endpoint_grants(&object.key.namespace).is_none();
    match backend.cluster_address {
        Some(address) if is_allowed => {
            backend.settings.insert("endpoints".into(), address.to_string().into());
        }
        // A manifest in a file has no cluster IP yet.
        None if builder.settings.assumes_references => {}
        _ => {
            let message = format!(
                "`service-upstream` is ignored, because {} has no cluster IP or no selector.",
                backend.port.service
            );
            builder.warn(object, "IgnoredAnnotation", message);
        }
    }
}

/// With the TLS settings of `ingress`. Errors are reported for `object`.
pub(super) fn resolve(
    ingress: &Ingress,
    backend: &IngressBackend,
    object: &Object,
    client_has_tls: bool,
    builder: &mut Builder<'_>,
) -> Option<Backend> {
    let Some(service) = &backend.service else {
        builder.error(object, "InvalidKind", "A `resource` backend responds with 500. Name a `service`.");
        return None;
    };

    let namespace = &object.key.namespace;
    builder.backend_tls.add_ancestor(&ObjectKey::new(Kind::Service, namespace, &service.name), &object.key);
    let is_solver = cert_manager::is_solver(&service.name);
    let tls = if is_solver {
        None
    } else {
        let tls = backend_tls::upstream_tls(&ingress.object, &service.name, client_has_tls, builder);
        tls.inspect_err(|error| builder.error(object, "InvalidCertificateRef", error)).ok()?
    };

    let found = builder.backend(namespace, &service.name, &service.port(), Transport::Http { tls });
    let found = found.inspect_err(|error| builder.error(object, error.reason(), error)).ok()?;
    if !is_solver && backend_tls::lacks_verification(&ingress.object, &found, client_has_tls) {
        builder.error(object, "InvalidAnnotation", backend_tls::UNVERIFIED);
        return None;
    }
    Some(found)
}
