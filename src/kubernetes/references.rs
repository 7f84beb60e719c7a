//! Reads the Secrets and ConfigMaps that other objects name.
//!
//! A cluster has many more of them than its routes need, so the controller does not cache them all. A
//! translation records each one that it looks up. The controller fetches those, and translates again before
//! it applies the result.

use auth::tls::upstream::ca_certificates;
use config::upstream::UpstreamTls;

use crate::budget::{Portion, Resource};
use crate::builder::Builder;
use crate::object::{Kind, ObjectKey, is_valid_name};
use crate::spec::builtin::Entries;
use crate::spec::{Malformed, Spec};

/// Per namespace. Bounds the requests to the API server that one namespace can cause.
const REFERENCES_MAX: usize = 4_000;
/// How many objects of other namespaces one namespace may name. They count against their owners' bounds.
const GRANTED_REFERENCES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReferenceError {
    #[error("{0} does not exist.")]
    NotFound(ObjectKey),
    #[error("{0} has no key `{1}`.")]
    NoEntry(ObjectKey, &'static str),
    #[error("`ca.crt` in {0} must have CA certificates in PEM, and at most 64 KiB.")]
    InvalidCa(ObjectKey),
    #[error("{0} cannot be read. {1}")]
    Malformed(ObjectKey, Malformed),
    #[error(
        "{target} is in another namespace. Its owner can create a ReferenceGrant with `from: [{{group: \
         networking.k8s.io, kind: Ingress, namespace: {from}}}]` and `to: [{{group: \"\", kind: {kind}, \
         name: {name}}}]`.",
        kind = target.kind,
        name = target.name
    )]
    NoGrant { target: ObjectKey, from: String },
    #[error(
        "{0} is not read, because the namespace has used its share of Secrets and ConfigMaps. Name fewer or \
         smaller ones."
    )]
    Limit(ObjectKey),
}

impl<'a> Builder<'a> {
    /// The object that an annotation names as `NAME` or `NAMESPACE/NAME`, if the Ingress may use it.
    pub(crate) fn named_by(
        &mut self,
        ingress: &ObjectKey,
        kind: Kind,
        value: &str,
    ) -> Result<ObjectKey, ReferenceError> {
        let (namespace, name) = value.split_once('/').unwrap_or((ingress.namespace.as_str(), value));
        let target = ObjectKey::new(kind, namespace, name);
        if namespace == ingress.namespace {
            return Ok(target);
        }
        if self.grants.check(ingress, kind, namespace, name).is_err() {
            return Err(ReferenceError::NoGrant { target, from: ingress.namespace.clone() });
        }

        let named = self.granted_references.entry(ingress.namespace.clone()).or_default();
        if named.len() >= GRANTED_REFERENCES_MAX && !named.contains(&target) {
            return Err(ReferenceError::Limit(target));
        }
        named.insert(target.clone());
        Ok(target)
    }

    /// The caller checks that the reference is permitted. `None` if a missing Secret is assumed to exist.
    pub(crate) fn secret(
        &mut self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<&'a Entries>, ReferenceError> {
        self.entries(ObjectKey::new(Kind::Secret, namespace, name))
    }

    /// One entry of a Secret or a ConfigMap. `None` if a missing object is assumed to exist.
    pub(crate) fn entry(
        &mut self,
        kind: Kind,
        namespace: &str,
        name: &str,
        key: &'static str,
    ) -> Result<Option<&'a str>, ReferenceError> {
        let object = ObjectKey::new(kind, namespace, name);
        let Some(entries) = self.entries(object.clone())? else { return Ok(None) };
        entries.get(key).map(Some).ok_or(ReferenceError::NoEntry(object, key))
    }

    /// The CA certificates in the entry `ca.crt`. `None` if a missing object is assumed to exist.
    /// They count against the budget of `namespace`, which uses them.
    pub(crate) fn ca_pem(
        &mut self,
        namespace: &str,
        key: ObjectKey,
    ) -> Result<Option<String>, ReferenceError> {
        let Some(pem) = self.entry(key.kind, &key.namespace, &key.name, "ca.crt")? else { return Ok(None) };
        if pem.len() > UpstreamTls::CA_PEM_BYTES_MAX {
            return Err(ReferenceError::InvalidCa(key));
        }
        if self.budget.take(namespace, Portion::Half, &[(Resource::ValidationBytes, pem.len())]).is_err() {
            return Err(ReferenceError::Limit(key));
        }

        let usable = ca_certificates(pem);
        if usable.is_empty() { Err(ReferenceError::InvalidCa(key)) } else { Ok(Some(usable)) }
    }

    /// All entries of a Secret or a ConfigMap.
    pub(crate) fn entries(&mut self, key: ObjectKey) -> Result<Option<&'a Entries>, ReferenceError> {
        // The name becomes a part of a URL of the API server.
        if !is_valid_name(&key.name) {
            return Err(ReferenceError::NotFound(key));
        }

        let recorded = self.references.entry(key.namespace.clone()).or_default();
        if recorded.len() >= REFERENCES_MAX && !recorded.contains(&key) {
            return Err(ReferenceError::Limit(key));
        }
        recorded.insert(key.clone());

        match self.objects.get(key.kind, &key.namespace, &key.name).map(|object| &object.spec) {
            Some(Spec::Entries(entries)) => Ok(Some(entries)),
            Some(Spec::Malformed(error)) => Err(ReferenceError::Malformed(key, error.clone())),
            Some(Spec::Oversized) => Err(ReferenceError::Limit(key)),
            None if self.settings.assumes_references => Ok(None),
            _ => Err(ReferenceError::NotFound(key)),
        }
    }
}
