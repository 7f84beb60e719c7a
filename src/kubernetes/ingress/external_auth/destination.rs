//! Decides where the requests for an `auth-url` go, and whether the namespace may send them there.
//!
//! A denial's body reaches the client, so an arbitrary URL would let a namespace read whatever the gateway
//! pods can reach. Any DNS name can point to such an address. An external URL therefore needs HTTPS, where
//! the certificate proves that the server has that name, or a grant in `teams`.

use config::web_url::WebUrl;
use serde_json::json;

use super::local_url::{catch_all_service, claimants, has_auth_name, reaches_catch_all, serving_path};
use crate::backend::{BackendError, PortRef, Transport};
use crate::builder::Builder;
use crate::external_host::{is_remote_name, origin};
use crate::ingress::regex_path::has_operators;
use crate::ingress::spec::IngressPath;
use crate::ingress::{AdmittedIngresses, Ingress, backends};
use crate::input::HostSharing;
use crate::names;
use crate::object::{Kind, ObjectKey};
use crate::rule::AuthService;

const NAMED_NAMESPACES_MAX: usize = 4;

#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::ingress) enum AuthUrlError {
    #[error("`auth-url` names a Service that cannot be used. {0}")]
    Backend(#[from] BackendError),
    #[error(
        "`auth-url` names {service}, which is in another namespace. Its owner can create a ReferenceGrant \
         with `from: [{{group: networking.k8s.io, kind: Ingress, \
         namespace: {from}}}]` and `to: [{{group: \"\", kind: Service, name: {name}}}]`.",
        name = service.name
    )]
    NoReferenceGrant { service: ObjectKey, from: String },
    #[error(
        "`auth-url` may not name {host}. Write http://SERVICE.NAMESPACE.svc, or an https URL with a public \
         name. The platform team can list other destinations in `endpoint_hosts` or `endpoint_networks` of \
         `teams.{namespace}`."
    )]
    NotGranted { host: String, namespace: String },
    #[error(
        "`auth-url` names a path that itself requires `auth-url`. Serve that path with an Ingress without \
         this annotation."
    )]
    Loop,
    #[error(
        "No Ingress of {0} has a path for `auth-url`, so the site itself would answer, and any page would \
         count as an approval. Add that path to an Ingress without this annotation, or write \
         http://SERVICE.NAMESPACE.svc/PATH."
    )]
    CatchAll(String),
    #[error(
        "`auth-url` leads to the pages of the protected Service {0}, and any page would count as an \
         approval. Name the endpoint that authenticates as http://SERVICE.NAMESPACE.svc/PATH."
    )]
    ProtectedService(String),
    #[error(
        "The namespaces {namespaces} share {host}, so the wrong one could answer `auth-url` and approve \
         requests. Write http://SERVICE.NAMESPACE.svc/PATH, or let the platform team list the host in \
         `teams.NAMESPACE.hosts` for each trusted namespace."
    )]
    SharedHost { host: String, namespaces: String },
    #[error("`auth-url` names a path of {0}, whose backend is invalid.")]
    InvalidPath(ObjectKey),
    #[error(
        "`auth-signin` has an unsupported variable. Use $host, $request_uri or $scheme://$host$request_uri."
    )]
    SigninVariable,
    #[error("The header {0} of `auth-proxy-set-headers` has an nginx variable. Write a literal value.")]
    HeaderVariable(String),
    #[error("`auth-snippet` cannot set {0} to $host for a wildcard. The service gets X-Forwarded-Host.")]
    WildcardHost(String),
}

/// The host of `url` is in lower case, and may be a pattern of the Ingress.
pub(super) fn find(
    url: &WebUrl,
    from: &ObjectKey,
    all: &AdmittedIngresses,
    builder: &mut Builder<'_>,
) -> Result<AuthService, AuthUrlError> {
    if let Some(service) = service_named(&url.host, from, builder) {
        if builder.grants.check(from, Kind::Service, &service.namespace, &service.name).is_err() {
            return Err(AuthUrlError::NoReferenceGrant { service, from: from.namespace.clone() });
        }
        // An application may have an endpoint that authenticates, but its home page is not one.
        if url.path == "/"
            && service.namespace == from.namespace
            && all
                .get(from)
                .is_some_and(|it| forwards_to(it, &service.name, &PortRef::Number(url.port), builder))
        {
            return Err(AuthUrlError::ProtectedService(service.name));
        }

        // As in ingress-nginx, the certificate is not verified, unless the Service has a BackendTLSPolicy.
        let tls = url.is_secure.then(|| json!({"verify": false, "server_name": url.host}));
        let backend = builder.backend(
            &service.namespace,
            &service.name,
            &PortRef::Number(url.port),
            Transport::Http { tls },
        )?;
        return Ok(AuthService::Service(Box::new(backend)));
    }

    if reaches_catch_all(url, from, all) {
        return Err(AuthUrlError::CatchAll(url.host.clone()));
    }
    check_other_site(url, from, all, builder)?;

    // The pods may be unable to reach their own load balancer, so the namespace's own paths are called
    // directly. Another namespace's are not: it could claim the name of an external service, and approve
    // every request.
    if let Some((ingress, path)) = serving_path(url, all)
        && ingress.object.key.namespace == from.namespace
    {
        if ingress.annotations.protections.external_auth.is_some() {
            return Err(AuthUrlError::Loop);
        }
        if only_forwards(ingress, path) {
            let backend = backends::resolve(ingress, &path.backend, &ingress.object, url.is_secure, builder)
                .ok_or_else(|| AuthUrlError::InvalidPath(ingress.object.key.clone()))?;
            return Ok(AuthService::Service(Box::new(backend)));
        }
    }

    if builder.settings.host_sharing == HostSharing::Merge && !builder.is_reserved_host(&url.host) {
        let namespaces: Vec<&str> =
            claimants(url, from, all).into_iter().take(NAMED_NAMESPACES_MAX).collect();
        if namespaces.len() > 1 {
            return Err(AuthUrlError::SharedHost {
                host: url.host.clone(),
                namespaces: namespaces.join(", "),
            });
        }
    }

    if !may_call(url, &from.namespace, builder) {
        return Err(AuthUrlError::NotGranted { host: url.host.clone(), namespace: from.namespace.clone() });
    }
    let origin = origin(url.is_secure, &url.host, url.port);
    Ok(AuthService::External {
        name: names::generate(&[&from.namespace, &url.host], &[&origin]),
        upstream: json!({"endpoints": origin, "connect_timeout": "5s", "response_timeout": "60s"}),
    })
}

/// Checks a URL that reaches a whole site of the namespace. That is right for oauth2-proxy on a host of its
/// own, and certainly wrong for the protected Service.
fn check_other_site(
    url: &WebUrl,
    from: &ObjectKey,
    all: &AdmittedIngresses,
    builder: &mut Builder<'_>,
) -> Result<(), AuthUrlError> {
    let (Some(protected), Some((site, service))) = (all.get(from), catch_all_service(url, all)) else {
        return Ok(());
    };
    let annotations = &site.annotations;
    let is_checked_first = decides_itself(site)
        || annotations.protections.external_auth.is_some()
        || annotations.responds_itself();
    if site.object.key.namespace != from.namespace || is_checked_first {
        return Ok(());
    }

    if forwards_to(protected, &service.name, &service.port(), builder) {
        return Err(AuthUrlError::ProtectedService(service.name.clone()));
    }
    if !has_auth_name(url, service) {
        let message = format!(
            "`auth-url` is answered by {}, which serves all of {}, so any public page there would count as \
             an approval. Name the authentication service as http://SERVICE.NAMESPACE.svc/PATH.",
            site.object.key, url.host
        );
        builder.warn(&protected.object, "SuspiciousAuthUrl", message);
    }
    Ok(())
}

/// Whether the Ingress has this port of a Service in its namespace as a backend, by name or by number.
fn forwards_to(ingress: &Ingress, service: &str, port: &PortRef, builder: &Builder<'_>) -> bool {
    let namespace = &ingress.object.key.namespace;
    let resolve = |port: &PortRef| Some(builder.backend(namespace, service, port, Transport::Tcp).ok()?.port);
    let Some(wanted) = resolve(port) else { return false };

    let backends =
        ingress.paths.values().flatten().map(|it| &it.backend).chain(&ingress.spec.default_backend);
    backends
        .filter_map(|backend| backend.service.as_ref())
        .any(|own| own.name == service && resolve(&own.port()).as_ref() == Some(&wanted))
}

/// `login.sso` is a Service only within the namespace `sso`, because `example.com` has the same form.
fn service_named(host: &str, from: &ObjectKey, builder: &Builder<'_>) -> Option<ObjectKey> {
    let labels: Vec<&str> = host.split('.').collect();
    let exists = |namespace, name| {
        builder.settings.assumes_references || builder.objects.get(Kind::Service, namespace, name).is_some()
    };
    match labels[..] {
        [name, namespace, "svc"] | [name, namespace, "svc", .., "local"] => {
            Some(ObjectKey::new(Kind::Service, namespace, name))
        }
        [name, namespace] | [name, namespace, "svc", ..]
            if namespace == from.namespace && exists(namespace, name) =>
        {
            Some(ObjectKey::new(Kind::Service, namespace, name))
        }
        _ => None,
    }
}

/// Whether the Service's response to the unchanged request is the decision.
fn only_forwards(ingress: &Ingress, path: &IngressPath) -> bool {
    let annotations = &ingress.annotations;
    let changes_request = annotations.rewrite_target(path.text()).is_some()
        || annotations.responds_itself()
        || annotations.snippet.changes_request()
        || annotations.upstream_host.is_some();
    !decides_itself(ingress) && !changes_request && !has_operators(path.text())
}

/// Whether the Ingress may deny a request before its Service gets it. IP lists do not count, because the
/// gateway itself would be the client.
fn decides_itself(ingress: &Ingress) -> bool {
    let annotations = &ingress.annotations;
    annotations.protections.basic_auth.is_some() || annotations.policy.is_some() || annotations.is_closed()
}

fn may_call(url: &WebUrl, namespace: &str, builder: &Builder<'_>) -> bool {
    if builder.endpoint_grants(namespace).is_some() {
        return builder.is_granted_host(namespace, &url.host);
    }
    url.is_secure && url.host.contains('.') && is_remote_name(&url.host)
}
