//! What cert-manager needs for an HTTP-01 challenge: a route to its solver, which it creates in the namespace
//! of the certificate.

use crate::builder::Builder;
use crate::object::Object;

/// Whether a route or a Service has the name of a solver. Any namespace can choose that name, so it must
/// grant no access.
pub(crate) fn is_solver(name: &str) -> bool {
    name.starts_with("cm-acme-http-solver")
}

/// Whether an annotation makes cert-manager issue the certificates of a Gateway.
pub(crate) fn names_issuer(annotation: &str) -> bool {
    matches!(annotation, "cert-manager.io/issuer" | "cert-manager.io/cluster-issuer")
}

/// Warns now, because the solver's own error would appear only at the next renewal. Wildcards cannot use
/// HTTP-01.
pub(crate) fn check_solver_host(gateway: &Object, host: &str, builder: &mut Builder<'_>) {
    let namespace = &gateway.key.namespace;
    let is_managed = gateway.metadata.annotations.keys().any(|key| names_issuer(key));
    if is_managed && !host.starts_with('*') && !builder.may_use_host(namespace, host) {
        let message = format!(
            "{host} is reserved for another namespace, so cert-manager cannot solve HTTP-01 challenges for \
             it here. Unless the issuer uses DNS-01, also list the host in `teams.{namespace}.hosts`."
        );
        builder.warn(gateway, "HostnameReserved", message);
    }
}
