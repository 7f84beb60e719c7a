//! `ssl-passthrough`: the Service behind the path `/` gets all TLS connections for a host.
//!
//! The gateway then sees no request, so it applies no protection but an IP list. ingress-nginx ignores the
//! others. Here, they keep the host from being passed through, as does a path of another namespace.

use super::Ingress;
use super::host_paths::is_solver;
use super::spec::IngressBackend;
use crate::backend::Transport;
use crate::builder::Builder;
use crate::hosts;
use crate::object::ObjectKey;
use crate::rule::{ListenerHosts, Rule};

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum PassthroughError {
    #[error("`ssl-passthrough` needs a rule with a host name, without a wildcard.")]
    Host,
    #[error("`ssl-passthrough` needs the path `/` or a default backend.")]
    NoBackend,
    #[error("`ssl-passthrough` would take {0} from an Ingress of another namespace.")]
    SharedHost(String),
    #[error("`ssl-passthrough` would skip the protections of {0}. Remove either, or use another host.")]
    Protected(ObjectKey),
}

/// The Ingress whose Service gets the connections for `host`. `users` are the Ingresses of that host, oldest
/// first. `None` if none has the annotation.
pub(super) fn choose(host: &str, users: &[&Ingress]) -> Option<Result<ObjectKey, PassthroughError>> {
    let chosen = users.iter().find(|ingress| ingress.annotations.passes_tls)?;
    Some(validate(host, chosen, users).map(|()| chosen.object.key.clone()))
}

fn validate(host: &str, chosen: &Ingress, users: &[&Ingress]) -> Result<(), PassthroughError> {
    if host.starts_with('*') || !hosts::is_server_name(host) {
        return Err(PassthroughError::Host);
    }
    backend(chosen, host).ok_or(PassthroughError::NoBackend)?;

    let own = &chosen.object.key;
    for ingress in users {
        let key = &ingress.object.key;
        // ACME challenges use plain HTTP, and stay served.
        let loses_paths = key != own && !is_solver(&ingress.paths[host]);
        if loses_paths && key.namespace != own.namespace {
            return Err(PassthroughError::SharedHost(host.to_owned()));
        }
        let annotations = &ingress.annotations;
        if annotations.needs_requests() || (loses_paths && annotations.is_restricted()) {
            return Err(PassthroughError::Protected(key.clone()));
        }
    }
    Ok(())
}

fn backend<'a>(ingress: &'a Ingress, host: &str) -> Option<&'a IngressBackend> {
    let root = ingress.paths.get(host)?.iter().find(|path| path.text() == "/" && !path.is_implicit);
    root.map(|path| &path.backend).or(ingress.spec.default_backend.as_ref())
}

/// Adds the TCP route of the chosen Ingress. `hosts` has only `host`, on the listener for HTTPS.
pub(super) fn add_route(ingress: &Ingress, host: &str, hosts: ListenerHosts, builder: &mut Builder<'_>) {
    let object = &ingress.object;
    let mut rule =
        Rule { id: host.to_owned(), hosts, policy: ingress.annotations.policy.clone(), ..Rule::default() };
    if let Some(lists) = ingress.annotations.protections.ip_restriction() {
        rule.settings.insert("ip_restriction".into(), lists);
    }

    match backend(ingress, host).and_then(|backend| backend.service.as_ref()) {
        Some(service) => {
            let found =
                builder.backend(&object.key.namespace, &service.name, &service.port(), Transport::Tcp);
            rule.backends
                .push((found.inspect_err(|error| builder.error(object, error.reason(), error)).ok(), 1));
        }
        None => builder.error(object, "InvalidKind", "`ssl-passthrough` needs a `service` backend."),
    }

    if let Err(error) = builder.add_tcp_rule(&object.key, &rule) {
        builder.error(object, error.reason(), format_args!("Connections for {host} are closed. {error}"));
    }
}
