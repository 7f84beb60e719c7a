//! TLS to the Services of an Ingress: `backend-protocol` and the `proxy-ssl-*` annotations.
//!
//! As in ingress-nginx, a pod's certificate is verified only on request, and only against the CA in
//! `proxy-ssl-secret`. Unlike there, a Service gets no requests if the requested verification is impossible.

use serde_json::{Value, json};

use crate::backend::Backend;
use crate::builder::Builder;
use crate::certificate::CertificateError;
use crate::object::{Kind, Object};

/// Without their prefix.
pub(super) const ANNOTATIONS: [&str; 4] =
    ["proxy-ssl-secret", "proxy-ssl-verify", "proxy-ssl-name", "proxy-ssl-server-name"];

pub(super) const UNVERIFIED: &str = "The Ingress responds with 500, because it has `proxy-ssl-verify` but \
    cannot verify the pods. Write `backend-protocol: HTTPS` and `proxy-ssl-verify: \"on\"`, and name a \
    Secret with `ca.crt` in `proxy-ssl-secret`. Or give the Service a BackendTLSPolicy.";

/// `AUTO_HTTP`: the connection to a pod has TLS if the client's has.
pub(super) fn follows_client(ingress: &Object) -> bool {
    annotation(ingress, "backend-protocol").is_some_and(|it| it.eq_ignore_ascii_case("AUTO_HTTP"))
}

/// Also true for an invalid value, such as `true`.
pub(super) fn requests_verification(ingress: &Object) -> bool {
    let is_off = |value: &str| value.eq_ignore_ascii_case("off") || value.eq_ignore_ascii_case("false");
    annotation(ingress, "proxy-ssl-verify").is_some_and(|value| !is_off(value))
}

/// Whether the Ingress requests a verification that neither its annotations nor a BackendTLSPolicy provide.
pub(super) fn lacks_verification(ingress: &Object, backend: &Backend, client_has_tls: bool) -> bool {
    let is_plain_by_choice = follows_client(ingress) && !client_has_tls;
    let is_verified = backend.settings.get("tls").is_some_and(|tls| tls["verify"] != false);
    requests_verification(ingress) && !is_plain_by_choice && !is_verified
}

/// The `tls` of the upstream for one Service of the Ingress. `None` for plain HTTP.
pub(super) fn upstream_tls(
    ingress: &Object,
    service: &str,
    client_has_tls: bool,
    builder: &mut Builder<'_>,
) -> Result<Option<Value>, CertificateError> {
    if follows_client(ingress) && !client_has_tls {
        return Ok(None);
    }

    let protocol = annotation(ingress, "backend-protocol").unwrap_or_default().to_ascii_uppercase();
    let secret = annotation(ingress, "proxy-ssl-secret");
    if !matches!(protocol.as_str(), "HTTPS" | "GRPCS" | "AUTO_HTTP") {
        if secret.is_some() {
            builder.warn(
                ingress,
                "IgnoredAnnotation",
                "`proxy-ssl-secret` has no effect without `backend-protocol: HTTPS`.",
            );
        }
        return Ok(None);
    }

    let verifies = annotation(ingress, "proxy-ssl-verify") == Some("on") && secret.is_some();
    let mut tls = json!({"verify": verifies});

    let namespace = &ingress.key.namespace;
    if verifies || annotation(ingress, "proxy-ssl-server-name") == Some("on") {
        let default = format!("{service}.{namespace}.svc");
        tls["server_name"] = annotation(ingress, "proxy-ssl-name").unwrap_or(&default).into();
    }

    let Some(secret) = secret else { return Ok(Some(tls)) };
    let secret = builder.named_by(&ingress.key, Kind::Secret, secret)?;
    if verifies && let Some(pem) = builder.ca_pem(namespace, secret.clone())? {
        tls["ca_pem"] = pem.into();
    }
    let key = builder.entries(secret.clone())?.and_then(|entries| entries.get("tls.key"));
    if key.is_some_and(|key| !key.is_empty()) {
        tls["stored_certificate"] = builder.certificate(ingress, &secret.namespace, &secret.name)?.into();
    }
    Ok(Some(tls))
}

fn annotation<'o>(ingress: &'o Object, name: &str) -> Option<&'o str> {
    let value = ingress.metadata.annotations.get(&format!("nginx.ingress.kubernetes.io/{name}"))?.trim();
    (!value.is_empty()).then_some(value)
}
