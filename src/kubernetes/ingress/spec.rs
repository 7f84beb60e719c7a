//! The fields of an Ingress that the translator reads, and the selection by IngressClass.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize;

use super::canary::Canary;
use crate::backend::PortRef;
use crate::cert_manager;
use crate::object::{Kind, Object, ObjectKey, Objects};

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IngressSpec {
    pub default_backend: Option<IngressBackend>,
    pub tls: Option<Vec<IngressTls>>,
    pub rules: Option<Vec<IngressRule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IngressTls {
    pub hosts: Option<Vec<String>>,
    pub secret_name: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct IngressRule {
    pub host: Option<String>,
    pub http: Option<IngressPaths>,
}

#[derive(Deserialize)]
pub(super) struct IngressPaths {
    pub paths: Vec<IngressPath>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IngressPath {
    path: Option<String>,
    pub path_type: PathType,
    pub backend: IngressBackend,
    #[serde(skip)]
    pub is_implicit: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
}

#[derive(Clone, Deserialize)]
pub(super) struct IngressBackend {
    /// `None` for a `resource` backend.
    pub service: Option<IngressService>,
    #[serde(skip)]
    pub canary: Option<Arc<Canary>>,
}

#[derive(Clone, Deserialize)]
pub(super) struct IngressService {
    pub name: String,
    port: IngressPort,
}

#[derive(Clone, Deserialize)]
struct IngressPort {
    name: Option<String>,
    number: Option<u16>,
}

impl IngressSpec {
    pub fn tls_hosts(&self) -> impl Iterator<Item = &String> {
        self.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten())
    }
}

impl IngressPath {
    /// Gets the requests that match no other path of its host. It has no backend.
    pub fn implicit() -> Self {
        let backend = IngressBackend { service: None, canary: None };
        Self { path: None, path_type: PathType::Prefix, backend, is_implicit: true }
    }

    pub fn text(&self) -> &str {
        self.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/")
    }

    /// Whether the path is for ACME's HTTP-01 challenges, which come before the host has a certificate.
    pub fn is_acme_challenge(&self) -> bool {
        self.text().starts_with("/.well-known/acme-challenge")
    }

    /// Whether cert-manager has added the path, to an Ingress of its own or to the application's.
    pub fn is_acme_solver(&self) -> bool {
        let service = self.backend.service.as_ref();
        self.is_acme_challenge() && service.is_some_and(|it| cert_manager::is_solver(&it.name))
    }
}

impl IngressBackend {
    /// `namespace` is that of the Ingress.
    pub fn service_key(&self, namespace: &str) -> Option<ObjectKey> {
        Some(ObjectKey::new(Kind::Service, namespace, &self.service.as_ref()?.name))
    }
}

impl IngressService {
    pub fn port(&self) -> PortRef {
        match &self.port.name {
            Some(name) if !name.is_empty() => PortRef::Name(name.clone()),
            _ => PortRef::Number(self.port.number.unwrap_or(0)),
        }
    }
}

/// The IngressClasses that name this controller.
pub(super) struct IngressClasses {
    names: BTreeSet<String>,
    /// `None` if another controller is a default too, because both would then write each status.
    default: Option<String>,
}

impl IngressClasses {
    pub fn new(objects: &Objects, controller_name: &str) -> Self {
        let mut names = BTreeSet::new();
        let mut defaults = BTreeSet::new();
        for class in objects.of_kind(Kind::IngressClass) {
            if class.raw_spec()["controller"] == controller_name {
                names.insert(class.key.name.clone());
            }
            if class.metadata.annotations.get(DEFAULT_ANNOTATION).is_some_and(|value| value == "true") {
                defaults.insert(class.key.name.clone());
            }
        }

        let default = if defaults.is_subset(&names) { defaults.first().cloned() } else { None };
        Self { default, names }
    }

    pub fn has_several(&self) -> bool {
        self.names.len() > 1
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// `None` if the class is not ours. The field takes precedence over the annotation, as in ingress-nginx.
    pub fn class_of(&self, ingress: &Object) -> Option<&String> {
        let annotation = ingress.metadata.annotations.get(CLASS_ANNOTATION).map(String::as_str);
        let class = ingress.raw_spec()["ingressClassName"].as_str().or(annotation);
        self.names.get(class.or(self.default.as_deref())?)
    }
}
