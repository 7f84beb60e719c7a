//! BackendTLSPolicy: TLS from the gateway to the pods of a Service.
//!
//! An invalid policy still holds its targets, which then respond with 500 instead of receiving plain HTTP. A
//! policy has no class, so it gets a status and events only if one of our Gateways or Ingresses,
//! its *ancestors*, uses a target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::upstream::UpstreamTls;
use serde_json::{Value, json};

use crate::builder::Builder;
use crate::condition::{self, ACCEPTED, Cause, RESOLVED_REFS, StatusCondition};
use crate::object::{Kind, Object, ObjectKey};
use crate::spec::gateway::{BackendTlsPolicySpec, SubjectAltName, TargetRef};
use crate::spec::{ObjectRef, Spec};

/// The limit of the CRD.
const ANCESTORS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct BackendTlsPolicies {
    policies: Vec<BackendTlsPolicy>,
    by_service: BTreeMap<ObjectKey, TargetedService>,
}

#[derive(Default)]
struct TargetedService {
    /// The index of the oldest policy for each port name, or with `None` for all ports.
    policies: BTreeMap<Option<String>, usize>,
    ancestors: BTreeSet<ObjectKey>,
}

pub(crate) struct BackendTlsPolicy {
    pub object: Arc<Object>,
    /// The `tls` of an upstream.
    pub tls: Result<Value, Cause>,
    unresolved: Vec<Cause>,
    /// Each Service, and why the policy does not apply to it.
    targets: Vec<(ObjectKey, Option<Cause>)>,
}

impl BackendTlsPolicies {
    /// A policy that names the port takes precedence over one for the whole Service.
    pub(crate) fn of(&self, service: &ObjectKey, port_name: &str) -> Option<&BackendTlsPolicy> {
        let by_port = &self.by_service.get(service)?.policies;
        let index = by_port.get(&Some(port_name.to_owned())).or_else(|| by_port.get(&None))?;
        Some(&self.policies[*index])
    }

    /// Records that a Gateway or an Ingress sends requests to a Service.
    pub(crate) fn add_ancestor(&mut self, service: &ObjectKey, ancestor: &ObjectKey) {
        if let Some(targeted) = self.by_service.get_mut(service) {
            targeted.ancestors.insert(ancestor.clone());
        }
    }
}

impl Builder<'_> {
    pub(crate) fn add_backend_tls_policies(&mut self) {
        for object in self.objects.oldest_first(&[Kind::BackendTlsPolicy]) {
            let Spec::BackendTlsPolicy(spec) = &object.spec else { continue };
            let namespace = &object.key.namespace;
            let mut unresolved = Vec::new();
            let tls = self.upstream_tls(namespace, spec, &mut unresolved);

            let mut targets = Vec::new();
            for target in spec.target_refs.iter().filter(|target| target.kind == Kind::Service.name()) {
                let service = ObjectKey::new(Kind::Service, namespace, &target.name);
                let problem = self.attach_tls_policy(&service, target).err();
                targets.push((service, problem));
            }
            self.backend_tls.policies.push(BackendTlsPolicy {
                object: object.clone(),
                tls,
                unresolved,
                targets,
            });
        }
    }

    /// Attaches the policy that is added next.
    fn attach_tls_policy(&mut self, service: &ObjectKey, target: &TargetRef) -> Result<(), Cause> {
        let BackendTlsPolicies { policies, by_service } = &mut self.backend_tls;
        let by_port = &mut by_service.entry(service.clone()).or_default().policies;
        let first = *by_port.entry(target.section_name.clone()).or_insert(policies.len());
        if let Some(older) = policies.get(first) {
            let message = format!("{} has the same target, and takes precedence.", older.object.key);
            return Err(Cause::new("Conflicted", message));
        }

        if let Some(name) = &target.section_name
            && let Some(object) = self.objects.get(Kind::Service, &service.namespace, &service.name)
            && let Spec::Service(spec) = &object.spec
            && spec.ports.iter().all(|port| port.name != *name)
        {
            return Err(Cause::new("TargetNotFound", format_args!("{service} has no port named {name}.")));
        }
        Ok(())
    }

    fn upstream_tls(
        &mut self,
        namespace: &str,
        spec: &BackendTlsPolicySpec,
        unresolved: &mut Vec<Cause>,
    ) -> Result<Value, Cause> {
        let validation =
            spec.validation.as_ref().ok_or_else(|| Cause::new("Invalid", "`validation` is missing."))?;
        let validation = validation.0.as_ref().map_err(|error| Cause::new("Invalid", error))?;
        let alt_names = validation.subject_alt_names.iter().map(|name| match name {
            SubjectAltName::Hostname { hostname } => hostname,
            SubjectAltName::Uri { uri } => uri,
        });
        let mut tls =
            json!({"server_name": validation.hostname.0, "subject_alt_names": Vec::from_iter(alt_names)});

        let references = &validation.ca_certificate_refs;
        match (validation.well_known_ca_certificates.as_str(), references.len()) {
            ("System", 0) => return Ok(tls),
            ("", 1..) => {}
            _ => {
                return Err(Cause::new(
                    "Invalid",
                    "Write either `caCertificateRefs` or `wellKnownCACertificates: System`.",
                ));
            }
        }

        let mut pem = String::new();
        for reference in references {
            match self.referenced_ca(namespace, reference) {
                Ok(certificates) => pem.extend(certificates),
                Err(cause) => unresolved.push(cause),
            }
        }
        if unresolved.len() == references.len() {
            return Err(Cause::new("NoValidCACertificate", "None of `caCertificateRefs` is valid."));
        }
        if pem.len() > UpstreamTls::CA_PEM_BYTES_MAX {
            return Err(Cause::new(
                "Invalid",
                "The CA certificates exceed 64 KiB. Name only the Service's CAs.",
            ));
        }
        if !pem.is_empty() {
            tls["ca_pem"] = pem.into();
        }
        Ok(tls)
    }

    fn referenced_ca(&mut self, namespace: &str, reference: &ObjectRef) -> Result<Option<String>, Cause> {
        let ObjectRef { group, kind, name, .. } = reference;
        let kind = Kind::in_group(group.as_deref().unwrap_or_default(), kind.as_deref().unwrap_or_default());
        let (Some(kind @ (Kind::ConfigMap | Kind::Secret)), None) = (kind, &reference.namespace) else {
            let message = format!("The CA {name} must be a ConfigMap or a Secret in the policy's namespace.");
            return Err(Cause::new("InvalidKind", message));
        };
        self.ca_pem(namespace, ObjectKey::new(kind, namespace, name))
            .map_err(|error| Cause::new("InvalidCACertificateRef", error))
    }

    /// Call it after all rules have been added.
    pub(crate) fn set_backend_tls_statuses(&mut self) {
        let BackendTlsPolicies { policies, by_service } = std::mem::take(&mut self.backend_tls);
        for policy in &policies {
            let mut rejections: BTreeMap<&ObjectKey, Option<&Cause>> = BTreeMap::new();
            for (service, problem) in &policy.targets {
                for ancestor in &by_service[service].ancestors {
                    let rejection = rejections.entry(ancestor).or_insert(policy.tls.as_ref().err());
                    *rejection = problem.as_ref().or(*rejection);
                }
            }

            let mut entries = Vec::new();
            for (ancestor, rejection) in rejections.into_iter().take(ANCESTORS_MAX) {
                self.report(&policy.object, rejection.into_iter().chain(&policy.unresolved));
                entries.push(self.ancestor_status(policy, ancestor, rejection));
            }
            self.set_status_entries(&policy.object, "ancestors", "ancestorRef", entries, ANCESTORS_MAX);
        }
    }

    fn ancestor_status(
        &self,
        policy: &BackendTlsPolicy,
        ancestor: &ObjectKey,
        rejection: Option<&Cause>,
    ) -> Value {
        let ObjectKey { kind, namespace, name } = ancestor;
        let mut entry = json!({
            "ancestorRef": {"group": kind.group(), "kind": kind.name(), "namespace": namespace, "name": name},
            "controllerName": self.settings.controller_name,
        });
        let conditions = vec![
            StatusCondition::unless(ACCEPTED, rejection),
            StatusCondition::unless(RESOLVED_REFS, policy.unresolved.first()),
        ];

        let is_same =
            |old: &&Value| ["ancestorRef", "controllerName"].iter().all(|key| old[key] == entry[key]);
        let current = condition::items(&policy.object.status["ancestors"]).iter().find(is_same);
        entry["conditions"] =
            condition::merge(&policy.object, current.unwrap_or(&Value::Null), conditions, self.observed);
        entry
    }
}
