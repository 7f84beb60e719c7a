//! The Service that exposes the listeners of one Gateway, or those of all Ingresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};

use crate::builder::Builder;
use crate::condition::items;
use crate::input::Settings;
use crate::names;
use crate::object::{Kind, Object, ObjectKey, Objects};
use crate::spec::Spec;
use crate::spec::builtin::ServiceSpec;
use crate::spec::gateway::Infrastructure;

/// Marks the generated Services. Its value is [`Settings::release`].
pub const OWNER_LABEL: &str = "quorumgate.dev/controller";
/// The hash of the manifest, which reveals that a field must be removed.
const HASH_ANNOTATION: &str = "quorumgate.dev/manifest-hash";
/// Helm and the chart's selectors rely on these labels and annotations.
const RESERVED_PREFIXES: [&str; 4] = ["app.kubernetes.io/", "helm.sh/", "meta.helm.sh/", "quorumgate.dev/"];

#[derive(Clone, Debug, PartialEq)]
pub struct DesiredService {
    pub name: String,
    /// The whole object, for server-side apply.
    pub manifest: Value,
    /// Whether the Service exists in this form.
    pub is_current: bool,
    /// `None` for the Service of Ingresses.
    pub gateway: Option<ObjectKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Ip(String),
    Hostname(String),
}

/// The state of the existing Service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exposure {
    pub addresses: Vec<Address>,
    /// Whether it forwards to all listeners.
    pub has_ports: bool,
}

/// What a Gateway requests for its Service.
#[derive(Clone, Copy)]
pub(crate) struct ServiceRequest<'a> {
    pub gateway: &'a Object,
    pub infrastructure: &'a Infrastructure,
    pub address: Option<IpAddr>,
}

pub(crate) fn name(settings: &Settings, gateway: Option<&ObjectKey>) -> String {
    match gateway {
        Some(key) => names::dns_label(&[&settings.release, &key.namespace, &key.name]),
        None => Some(format!("{}-ingress", settings.release))
            .filter(|name| name.len() <= 63)
            .unwrap_or_else(|| names::dns_label(&[&settings.release, "ingress"])),
    }
}

/// The generated Services that exist, by name.
pub(crate) fn existing<'a>(
    objects: &'a Objects,
    settings: &Settings,
) -> BTreeMap<&'a str, (&'a Object, &'a ServiceSpec)> {
    let own = objects.of_kind(Kind::Service).filter(|service| {
        service.key.namespace == settings.namespace
            && service.metadata.labels.get(OWNER_LABEL) == Some(&settings.release)
    });
    own.filter_map(|service| match &service.spec {
        Spec::Service(spec) => Some((service.key.name.as_str(), (&**service, spec))),
        _ => None,
    })
    .collect()
}

impl Builder<'_> {
    /// Whether the Service of a Gateway exists, or with `None` that of Ingresses.
    pub(crate) fn has_service(&self, gateway: Option<&ObjectKey>) -> bool {
        self.existing_services.contains_key(name(self.settings, gateway).as_str())
    }

    /// The addresses of a Gateway's Service, even if it has no open listener.
    pub(crate) fn addresses_of(&self, gateway: &ObjectKey) -> Vec<Address> {
        let existing = self.existing_services.get(name(self.settings, Some(gateway)).as_str());
        existing.map_or_default(|(service, spec)| addresses(service, spec))
    }

    /// Adds the Service for the open listeners of a Gateway, or with `None` for those of Ingresses.
    pub(crate) fn expose(&mut self, request: Option<ServiceRequest<'_>>) -> Exposure {
        let gateway = request.map(|request| request.gateway.key.clone());
        let name = name(self.settings, gateway.as_ref());
        let Some(ports) = self.service_ports.get(&name).cloned() else { return Exposure::default() };
        let manifest = self.service_manifest(&name, &ports, request);

        let mut exposure = Exposure::default();
        let mut is_current = false;
        if let Some((service, spec)) = self.existing_services.get(name.as_str()) {
            let forwards = |(public, target): (&u16, &u16)| {
                spec.ports.iter().any(|port| port.port == *public && port.target_number() == Some(*target))
            };
            exposure.has_ports = ports.iter().all(forwards) && spec.selector == self.settings.selector;
            exposure.addresses = addresses(service, spec);

            let mut fields = json!(spec.others);
            fields["type"] = json!(spec.r#type);
            fields["ipFamilies"] = json!(spec.ip_families);
            // A Service without an owner was kept through a restore, and is adopted again.
            is_current = exposure.has_ports
                && !service.metadata.owner_references.is_empty()
                && includes(&json!(service.metadata.labels), &manifest["metadata"]["labels"])
                && includes(&json!(service.metadata.annotations), &manifest["metadata"]["annotations"])
                && includes(&fields, &self.service_fields(request));
        }

        self.services.push(DesiredService { name, manifest, is_current, gateway });
        exposure
    }

    /// The `spec` without its ports and selector.
    fn service_fields(&self, request: Option<ServiceRequest<'_>>) -> Value {
        let mut spec = json!(self.settings.service_spec);
        spec["type"] = json!(self.settings.service_type);

        let ingress = &self.settings.ingress_service;
        if let Some(address) = request.map_or(ingress.load_balancer_ip, |request| request.address) {
            spec["loadBalancerIP"] = json!(address);
        }
        if request.is_none() && !ingress.external_ips.is_empty() {
            spec["externalIPs"] = json!(ingress.external_ips);
        }
        spec
    }

    fn service_manifest(
        &mut self,
        name: &str,
        ports: &BTreeMap<u16, u16>,
        request: Option<ServiceRequest<'_>>,
    ) -> Value {
        let mut labels = BTreeMap::new();
        let mut annotations = BTreeMap::new();
        if let Some(ServiceRequest { gateway, infrastructure, .. }) = request {
            labels = self.permitted(gateway, &infrastructure.labels, &self.settings.service_labels);
            annotations =
                self.permitted(gateway, &infrastructure.annotations, &self.settings.service_annotations);
            let name = &gateway.key.name;
            let name = if name.len() <= 63 { name.clone() } else { names::dns_label(&[name]) };
            labels.insert("gateway.networking.k8s.io/gateway-name".to_owned(), name);
            labels.insert("quorumgate.dev/gateway-namespace".to_owned(), gateway.key.namespace.clone());
        }
        labels.extend(self.settings.service_labels.clone());
        labels.insert(OWNER_LABEL.to_owned(), self.settings.release.clone());
        annotations.extend(self.settings.service_annotations.clone());
        let mut spec = self.service_fields(request);
        spec["selector"] = json!(self.settings.selector);
        spec["ports"] = ports
            .iter()
            .map(|(port, target)| {
                json!({"name": format!("port-{port}"), "protocol": "TCP", "port": port, "targetPort": target})
            })
            .collect();

        if request.is_none() {
            let ingress = &self.settings.ingress_service;
            annotations.extend(ingress.annotations.clone());
            for port in spec["ports"].as_array_mut().into_iter().flatten() {
                let fixed = if port["port"] == 443 { ingress.https_node_port } else { ingress.node_port };
                if let Some(number) = fixed {
                    port["nodePort"] = number.into();
                }
            }
        }

        let mut manifest = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {
                "name": name,
                "namespace": self.settings.namespace,
                "labels": labels,
                "annotations": annotations,
            },
            "spec": spec,
        });
        manifest["metadata"]["annotations"][HASH_ANNOTATION] = names::hash(&[&manifest.to_string()]).into();
        manifest
    }

    fn permitted(
        &mut self,
        gateway: &Object,
        requested: &BTreeMap<String, String>,
        fixed: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let mut permitted = requested.clone();
        let is_reserved = |key: &String, value: &mut String| {
            RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
                || key.starts_with("kubectl.kubernetes.io/")
                || fixed.get(key).is_some_and(|fixed| fixed != value)
        };
        for (key, _) in permitted.extract_if(.., is_reserved) {
            self.warn(
                gateway,
                "UnsupportedValue",
                format_args!("{key} in `infrastructure` is ignored, because the installation controls it."),
            );
        }
        permitted
    }
}

/// Whether `actual` has all fields of `desired`. The API server adds defaults, and omits empty values.
fn includes(actual: &Value, desired: &Value) -> bool {
    match desired {
        Value::Object(fields) => fields.iter().all(|(key, value)| includes(&actual[key], value)),
        Value::Null => true,
        Value::String(text) if text.is_empty() => true,
        Value::Array(list) => items(actual) == list,
        Value::Bool(false) => *actual != true,
        _ => actual == desired,
    }
}

fn addresses(service: &Object, spec: &ServiceSpec) -> Vec<Address> {
    if spec.r#type.as_deref() != Some("LoadBalancer") {
        return spec.cluster_ips.iter().filter(|ip| *ip != "None").cloned().map(Address::Ip).collect();
    }
    let mut addresses = Vec::new();
    for entry in items(&service.status["loadBalancer"]["ingress"]) {
        let text = |key: &str| entry[key].as_str().map(str::to_owned);
        addresses.extend(text("ip").map(Address::Ip).or_else(|| text("hostname").map(Address::Hostname)));
    }
    addresses
}
