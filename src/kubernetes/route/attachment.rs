//! Which listeners and hosts a `parentRef` gives a route.

use std::collections::BTreeSet;

use crate::builder::Builder;
use crate::cert_manager;
use crate::condition::Cause;
use crate::gateway::Gateways;
use crate::gateway::listener::GatewayListener;
use crate::hosts::{self, Hostname};
use crate::object::{Kind, Object, ObjectKey};
use crate::rule::{ListenerHosts, RuleError};
use crate::spec::route::ParentRef;

pub(super) struct Attachment<'a> {
    pub parent: &'a ParentRef,
    /// Why the parent does not accept the route.
    pub rejection: Option<Cause>,
    /// Why the parent gives it no requests.
    pub unserved: Option<Cause>,
    pub hosts: ListenerHosts,
    /// What it would get without an older route of the other kind.
    pub contested: ListenerHosts,
    pub gateway: ObjectKey,
    /// Indexes of the listeners that accept it.
    listeners: Vec<usize>,
}

/// Why a listener does not accept a route. The status names the greatest, which is the closest to success.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Mismatch {
    Section,
    NotAllowed,
    Hostname,
    Reserved(String),
    OtherKind(ObjectKey),
    /// A TLSRoute cannot match this host.
    NoServerName(String),
    /// This wildcard of a TLSRoute covers the host of an HTTPS listener.
    CoversHttps(String),
}

impl Mismatch {
    fn cause(&self) -> Cause {
        match self {
            Self::Section => Cause::new("NoMatchingParent", "No listener has this `sectionName` and `port`."),
            Self::NotAllowed => Cause::new(
                "NotAllowedByListeners",
                "No listener's `allowedRoutes` includes this namespace and kind.",
            ),
            Self::Hostname => {
                Cause::new("NoMatchingListenerHostname", "No listener matches one of `hostnames`.")
            }
            Self::Reserved(host) => {
                let error = RuleError::ReservedHost(host.clone());
                Cause::new(error.reason(), error)
            }
            Self::NoServerName(host) => Cause::unsupported(format_args!(
                "A TLSRoute cannot match {host}. List host names in `hostnames`."
            )),
            Self::CoversHttps(host) => Cause::new(
                "HostnameConflict",
                format_args!(
                    "{host} would take the host of an HTTPS listener on the same port. List each host to \
                     pass through."
                ),
            ),
            Self::OtherKind(older) => Cause::new(
                "HostnameConflict",
                format_args!(
                    "{older} has the same host name, which an HTTPRoute and a GRPCRoute cannot share."
                ),
            ),
        }
    }
}

impl<'a> Attachment<'a> {
    /// `None` if the parent is not one of our Gateways.
    pub(super) fn new(
        route: &Object,
        parent: &'a ParentRef,
        hostnames: &[Hostname],
        gateways: &Gateways<'_>,
        builder: &mut Builder<'_>,
    ) -> Option<Self> {
        let namespace = parent.namespace.as_ref().unwrap_or(&route.key.namespace);
        let key = ObjectKey::new(Kind::in_group(&parent.group, &parent.kind)?, namespace, &parent.name);
        let gateway = gateways.0.get(&key)?;

        let mut attachment = Self {
            parent,
            rejection: None,
            unserved: None,
            hosts: ListenerHosts::new(),
            contested: ListenerHosts::new(),
            gateway: key,
            listeners: Vec::new(),
        };

        // Only the mismatch of the listener that came closest to accepting the route is reported.
        let mut closest = Mismatch::Section;
        for (index, listener) in gateway.listeners.iter().enumerate() {
            match attachment.attach(route, hostnames, listener, builder) {
                Ok(()) => attachment.listeners.push(index),
                Err(mismatch) => {
                    // Another listener may accept the route, which would hide this error.
                    if matches!(mismatch, Mismatch::NoServerName(_) | Mismatch::CoversHttps(_)) {
                        attachment.report(route, &mismatch, builder);
                    }
                    closest = closest.max(mismatch);
                }
            }
        }
        if attachment.listeners.is_empty() || !attachment.contested.is_empty() {
            attachment.report(route, &closest, builder);
        }

        if attachment.listeners.is_empty() {
            attachment.rejection = Some(closest.cause());
        } else if attachment.hosts.is_empty() {
            let cause = Cause::new(
                "ListenerNotProgrammed",
                "The route's listeners are invalid, or more specific listeners have its hosts.",
            );
            builder.warn(route, cause.reason, cause.within(&attachment.gateway).message);
            attachment.unserved = Some(cause);
        }
        Some(attachment)
    }

    /// Adds the hosts that the route shares with `listener`. They count as contested if an older route of the
    /// other kind (HTTP or gRPC) lists one of them.
    fn attach(
        &mut self,
        route: &Object,
        hostnames: &[Hostname],
        listener: &GatewayListener<'_>,
        builder: &mut Builder<'_>,
    ) -> Result<(), Mismatch> {
        if self.parent.section_name.as_ref().is_some_and(|name| *name != listener.spec.name)
            || self.parent.port.is_some_and(|port| port != listener.spec.port.get())
        {
            return Err(Mismatch::Section);
        }
        if !listener.allows(&self.gateway, &route.key, builder.objects) {
            return Err(Mismatch::NotAllowed);
        }

        let common =
            listed_hosts(hostnames, listener.host()).chain(hostnames.is_empty().then(|| listener.host()));
        let (usable, reserved): (Vec<&str>, Vec<&str>) =
            common.partition(|host| builder.may_use_host(&route.key.namespace, host));
        for host in reserved.iter().filter(|host| hostnames.iter().any(|own| own.0 == **host)) {
            self.report(route, &Mismatch::Reserved((*host).to_owned()), builder);
        }
        if usable.is_empty() {
            return Err(match reserved.first() {
                Some(host) => Mismatch::Reserved((*host).to_owned()),
                None => Mismatch::Hostname,
            });
        }

        if route.key.kind == Kind::TlsRoute {
            usable.iter().try_for_each(|host| check_passthrough(host, listener))?;
        }

        // Only equal, listed names conflict. Otherwise one route without `hostnames` would block all routes
        // of the other kind.
        let mut older = usable.iter().filter_map(|host| listener.first_routes.get(*host));
        let can_conflict = !hostnames.is_empty() && !cert_manager::is_solver(&route.key.name);
        let rival = if can_conflict { older.find(|older| older.kind != route.key.kind) } else { None };

        if let Some(name) = &listener.serving {
            let target = if rival.is_some() { &mut self.contested } else { &mut self.hosts };
            // A host that is closer to another listener belongs to the routes of that listener.
            for host in usable.iter().filter(|host| builder.virtual_host(name, host) == Some(listener.host()))
            {
                target.entry(name.clone()).or_default().insert((*host).to_owned());
            }
            if self.unserved.is_none() {
                self.unserved.clone_from(&listener.node_failure);
            }
        }

        match rival {
            Some(older) => Err(Mismatch::OtherKind(older.clone())),
            None => Ok(()),
        }
    }

    fn report(&self, route: &Object, mismatch: &Mismatch, builder: &mut Builder<'_>) {
        builder.report(route, [&mismatch.cause().within(&self.gateway)]);
    }
}

/// The gateway passes a connection through before it looks for an HTTP route, however close that one's host.
fn check_passthrough(host: &str, listener: &GatewayListener<'_>) -> Result<(), Mismatch> {
    if !hosts::is_server_name(host) {
        return Err(Mismatch::NoServerName(host.to_owned()));
    }
    if listener.https_hosts.iter().any(|served| *served != host && hosts::covers(host, served)) {
        return Err(Mismatch::CoversHttps(host.to_owned()));
    }
    Ok(())
}

fn listed_hosts<'a>(hostnames: &'a [Hostname], listener: &'a str) -> impl Iterator<Item = &'a str> {
    hostnames.iter().filter_map(move |hostname| hosts::intersection(&hostname.0, listener))
}

/// Records an accepted route on its listeners, once each.
pub(super) fn record(
    route: &ObjectKey,
    hostnames: &[Hostname],
    attachments: &[Attachment<'_>],
    gateways: &mut Gateways<'_>,
    builder: &Builder<'_>,
) {
    let all = attachments.iter().flat_map(|it| it.listeners.iter().map(|index| (&it.gateway, *index)));
    for (key, index) in BTreeSet::from_iter(all) {
        let Some(gateway) = gateways.0.get_mut(key) else { continue };
        let listener = &mut gateway.listeners[index];
        listener.attached_routes += 1;
        for host in listed_hosts(hostnames, listener.host()).filter(|host| {
            builder.may_use_host(&route.namespace, host) && !cert_manager::is_solver(&route.name)
        }) {
            listener.first_routes.entry(host.to_owned()).or_insert_with(|| route.clone());
        }
    }
}
