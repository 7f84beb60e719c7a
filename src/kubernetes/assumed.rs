//! Stand-ins for Gateways, so that a developer can check routes without the platform team's manifests.

use std::collections::BTreeMap;

use serde_json::json;

use crate::object::{Kind, Object, ObjectKey, Objects};
use crate::spec::Spec;

/// The first port of the listeners whose port no route names.
const FIRST_PORT: u16 = 40_000;

/// The protocol of each listener, and its port if a route names one.
type Listeners = BTreeMap<String, (&'static str, Option<u16>)>;

/// A Gateway of `class` for each parent that is not among `objects`. It has the listeners that routes name,
/// and accepts any route.
pub fn assumed_gateways(objects: &Objects, class: &str) -> Vec<Object> {
    let mut missing: BTreeMap<ObjectKey, Listeners> = BTreeMap::new();
    for route in Kind::ROUTES.into_iter().flat_map(|kind| objects.of_kind(kind)) {
        let Spec::Route(spec) = &route.spec else { continue };
        let protocol = match route.key.kind {
            Kind::TlsRoute => "TLS",
            Kind::TcpRoute => "TCP",
            _ => "HTTP",
        };
        for parent in &spec.parent_refs {
            let namespace = parent.namespace.as_ref().unwrap_or(&route.key.namespace);
            let is_gateway = parent.group == Kind::Gateway.group() && parent.kind == Kind::Gateway.name();
            if !is_gateway || objects.get(Kind::Gateway, namespace, &parent.name).is_some() {
                continue;
            }

            let listener = match &parent.section_name {
                Some(name) => name.clone(),
                None => format!("{}-{}", protocol.to_ascii_lowercase(), parent.port.unwrap_or_default()),
            };
            let ports = missing.entry(ObjectKey::new(Kind::Gateway, namespace, &parent.name)).or_default();
            let (_, port) = ports.entry(listener).or_insert((protocol, None));
            *port = port.or(parent.port);
        }
    }

    missing.into_iter().map(|(key, ports)| open_gateway(&key, ports, class)).collect()
}

fn open_gateway(key: &ObjectKey, ports: Listeners, class: &str) -> Object {
    let listeners = ports.into_iter().zip(FIRST_PORT..=u16::MAX).map(|((name, (protocol, port)), free)| {
        json!({
            "name": name,
            "port": port.unwrap_or(free),
            "protocol": protocol,
            "tls": (protocol == "TLS").then(|| json!({"mode": "Passthrough"})),
            "allowedRoutes": {"namespaces": {"from": "All"}},
        })
    });

    let spec = json!({"gatewayClassName": class, "listeners": Vec::from_iter(listeners)});
    let manifest = json!({"metadata": {"namespace": key.namespace, "name": key.name}, "spec": spec});
    Object::new(Kind::Gateway, manifest)
}
