//! Which references may cross namespaces.

use std::collections::HashSet;

use crate::condition::Cause;
use crate::object::{Kind, ObjectKey, Objects};
use crate::spec::Spec;

#[derive(PartialEq, Eq, Hash)]
struct Permission<'a> {
    from: (Kind, &'a str),
    to: (Kind, &'a str),
    /// `None`: every object of the kind.
    name: Option<&'a str>,
}

pub(crate) struct ReferenceGrants<'a>(HashSet<Permission<'a>>);

impl<'a> ReferenceGrants<'a> {
    pub(crate) fn new(objects: &'a Objects) -> Self {
        let mut permissions = HashSet::new();
        for object in objects.of_kind(Kind::ReferenceGrant) {
            let Spec::ReferenceGrant(grant) = &object.spec else { continue };
            for from in &grant.from {
                permissions.extend(grant.to.iter().filter_map(|to| {
                    Some(Permission {
                        from: (Kind::in_group(&from.group, &from.kind)?, &from.namespace),
                        to: (Kind::in_group(&to.group, &to.kind)?, &object.key.namespace),
                        name: to.name.as_deref(),
                    })
                }));
            }
        }
        Self(permissions)
    }

    /// Call it before looking up the target, so that a status does not reveal what another namespace
    /// contains.
    pub(crate) fn check(
        &self,
        from: &ObjectKey,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<(), Cause> {
        let permissions = [None, Some(name)].map(|name| Permission {
            from: (from.kind, &from.namespace),
            to: (kind, namespace),
            name,
        });
        if from.namespace == namespace || permissions.iter().any(|permission| self.0.contains(permission)) {
            return Ok(());
        }
        let message =
            format!("No ReferenceGrant in namespace {namespace} allows the reference to {kind} {name}.");
        Err(Cause::new("RefNotPermitted", message))
    }
}
