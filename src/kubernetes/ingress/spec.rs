//! The fields of an Ingress that the translator reads, and the selection by IngressClass.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::backend::PortRef;
use crate::object::{Kind, Object, Objects};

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

impl IngressPath {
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
        self.is_acme_challenge() && service.is_some_and(|it| it.name.starts_with("cm-acme-http-solver-"))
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
    /// False if another controller is a default too, because both would then write each status.
    is_default: bool,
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
        Self { is_default: !defaults.is_empty() && defaults.is_subset(&names), names }
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The field takes precedence over the annotation, as in ingress-nginx.
    pub fn selects(&self, ingress: &Object) -> bool {
        let annotation = ingress.metadata.annotations.get(CLASS_ANNOTATION).map(String::as_str);
        let class = ingress.raw_spec()["ingressClassName"].as_str().or(annotation);
        class.map_or(self.is_default, |class| self.names.contains(class))
    }
}
