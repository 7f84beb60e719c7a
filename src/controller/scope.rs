//! Which objects the controller watches: those of the whole cluster, or with Roles only those of some
//! namespaces.

use std::collections::BTreeSet;
use std::fmt;

use kubernetes::{Kind, Object};
use serde_json::json;

/// What one watch covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Collection {
    pub kind: Kind,
    /// `None`: the whole cluster.
    pub namespace: Option<String>,
    /// Whether the controller continues without access to it. Deleting a namespace deletes its Role, which
    /// must not stall the others. A Role may also leave out TCPRoutes and TLSRoutes.
    pub is_optional: bool,
}

impl From<Kind> for Collection {
    fn from(kind: Kind) -> Self {
        Self { kind, namespace: None, is_optional: is_optional(kind) }
    }
}

fn is_optional(kind: Kind) -> bool {
    matches!(kind, Kind::TcpRoute | Kind::TlsRoute)
}

impl fmt::Display for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} in {namespace}", self.kind.plural()),
            None => f.write_str(self.kind.plural()),
        }
    }
}

#[derive(Default)]
pub struct WatchScope {
    /// Empty: the whole cluster.
    pub namespaces: BTreeSet<String>,
    /// Has the generated Services.
    pub own_namespace: String,
}

impl WatchScope {
    /// The collections whose objects are cached.
    pub fn cached(&self) -> BTreeSet<Collection> {
        Kind::ALL.into_iter().filter(|kind| *kind != Kind::ConfigMap).flat_map(|kind| self.of(kind)).collect()
    }

    /// The collections whose objects are fetched when another object names them.
    pub fn referenced(&self) -> Vec<Collection> {
        [self.of(Kind::Secret), self.of(Kind::ConfigMap)].concat()
    }

    fn of(&self, kind: Kind) -> Vec<Collection> {
        if self.namespaces.is_empty() {
            return vec![kind.into()];
        }
        if !kind.is_namespaced() {
            return Vec::new();
        }

        let mut namespaces = self.namespaces.clone();
        if kind == Kind::Service {
            namespaces.insert(self.own_namespace.clone());
        }
        let collection = |name| Collection {
            kind,
            is_optional: is_optional(kind) || name != self.own_namespace,
            namespace: Some(name),
        };
        namespaces.into_iter().map(collection).collect()
    }
}

/// Stand-ins for the chart's classes, which a Role cannot make readable.
pub fn assumed_classes(name: &str, controller_name: &str, is_default: bool) -> [Object; 2] {
    let metadata = json!({
        "name": name,
        "annotations": {"ingressclass.kubernetes.io/is-default-class": is_default.to_string()},
    });
    [
        Object::new(
            Kind::GatewayClass,
            json!({"metadata": metadata, "spec": {"controllerName": controller_name}}),
        ),
        Object::new(
            Kind::IngressClass,
            json!({"metadata": metadata, "spec": {"controller": controller_name}}),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rights_to_tcp_routes_and_tls_routes_are_optional() {
        for namespaces in [BTreeSet::new(), ["edge".to_owned()].into()] {
            let scope = WatchScope { namespaces, own_namespace: "edge".to_owned() };
            let optional = scope.cached().into_iter().filter(|it| it.is_optional).map(|it| it.kind);
            assert_eq!(BTreeSet::from_iter(optional), [Kind::TcpRoute, Kind::TlsRoute].into());
        }
    }

    #[test]
    fn outside_the_listed_namespaces_only_the_own_services_are_watched() {
        let scope = WatchScope { namespaces: ["shop".to_owned()].into(), own_namespace: "edge".to_owned() };
        let all = scope.cached().into_iter().chain(scope.referenced());
        let outside = all.filter(|it| it.namespace.as_deref() != Some("shop"));
        assert_eq!(
            Vec::from_iter(outside.map(|it| (it.to_string(), it.is_optional))),
            [("services in edge".to_owned(), false)]
        );
    }
}
